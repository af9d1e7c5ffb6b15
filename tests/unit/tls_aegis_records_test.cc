// The choice of a lane's records, the properties that both kinds have, and the format and keys of AEGIS records.
#include "tls/aegis_records.h"

#include <set>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "unit/hex_bytes.h"
#include "unit/tls_fixture.h"

namespace pccl::tls {
namespace {

using Octets = std::vector<std::byte>;
using Outcome = RecordOpener::Opened::State;

Octets joined(std::initializer_list<Octets> records) {
    Octets all;
    for (const Octets &record : records)
        all.insert(all.end(), record.begin(), record.end());
    return all;
}

Octets end_record(RecordSealer &sealer) {
    Octets record(RecordSealer::kMaxRecord);
    record.resize(sealer.seal_end(record));
    return record;
}

/// The two ends of a lane.
struct Ends {
    std::shared_ptr<Session> dialler;
    std::shared_ptr<Session> acceptor;
};

/// The records of both ends, after their handshake.
struct Shook {
    explicit Shook(const Ends &ends) {
        EXPECT_TRUE(shake(*ends.dialler, *ends.acceptor).done()) << ends.dialler->why() << "; " << ends.acceptor->why();
        dialler = ends.dialler->take_records(ends.dialler);
        acceptor = ends.acceptor->take_records(ends.acceptor);
    }
    bool carries_both_directions() const {
        const Octets data = pattern(100);
        return read_all(*acceptor.opener, sealed(*dialler.sealer, data), SIZE_MAX, 100).plain == data &&
               read_all(*dialler.opener, sealed(*acceptor.sealer, data), SIZE_MAX, 100).plain == data;
    }

    StreamSecurity::Records dialler;
    StreamSecurity::Records acceptor;
};

class WithSodium : public testing::Test {
protected:
    void SetUp() override {
        if (sodium() == nullptr) GTEST_SKIP() << why_no_sodium();
    }

    /// With `secret`, the lane resumes a link.
    Ends lane(RecordKind dialler, RecordKind acceptor, std::optional<LinkSecret> secret = {}) const {
        const auto find = [secret, first = run.name_of(1)](std::string_view /*link*/) {
            return secret ? std::optional(Session::KnownLink{*secret, first}) : std::nullopt;
        };
        return {Session::connect(run.lanes_of(1, dialler), {run.name_of(2), "", "1-2-0", secret}),
                Session::accept(run.lanes_of(2, acceptor), find)};
    }

    LinkSecret secret_of_a_link(RecordKind kind) const {
        const Ends first = lane(kind, kind);
        EXPECT_TRUE(shake(*first.dialler, *first.acceptor).done());
        return first.dialler->link_secret();
    }

    TestRun run;
};

// ------------------------------------------------------------------------------------------------------------------- choice --

using RecordChoice = WithSodium;

/// An end without libsodium has the same offer as one whose setting is TLS.
TEST_F(RecordChoice, IsAegisOnlyIfBothEndsOfferIt) {
    for (const bool resumes : {false, true}) {
        for (const RecordKind dialler : {RecordKind::tls, RecordKind::aegis}) {
            for (const RecordKind acceptor : {RecordKind::tls, RecordKind::aegis}) {
                const RecordKind expected = dialler == acceptor ? dialler : RecordKind::tls;
                const Ends ends = lane(dialler, acceptor, resumes ? std::optional(secret_of_a_link(expected)) : std::nullopt);
                const Shook records(ends);
                EXPECT_EQ(ends.dialler->record_kind(), expected);
                EXPECT_EQ(ends.acceptor->record_kind(), expected);
                EXPECT_EQ(ends.acceptor->resumed(), resumes);
                EXPECT_EQ(dynamic_cast<AegisSealer *>(records.dialler.sealer.get()) != nullptr, expected == RecordKind::aegis);
                EXPECT_TRUE(records.carries_both_directions());
            }
        }
    }
}

TEST_F(RecordChoice, IsTlsForTheMaster) {
    const Ends ends{Session::connect(run.joining(), {}), Session::accept(run.master_context())};
    EXPECT_TRUE(Shook(ends).carries_both_directions());
    EXPECT_EQ(ends.dialler->record_kind(), RecordKind::tls);
    EXPECT_EQ(ends.acceptor->record_kind(), RecordKind::tls);
}

TEST_F(RecordChoice, CannotBeChangedByAManInTheMiddle) {
    for (const bool resumes : {false, true}) {
        const auto secret = resumes ? std::optional(secret_of_a_link(RecordKind::aegis)) : std::nullopt;
        const Ends ends = lane(RecordKind::aegis, RecordKind::aegis, secret);
        Octets to_acceptor;
        Octets to_dialler;
        ASSERT_EQ(ends.dialler->handshake({}, to_acceptor), StreamSecurity::Handshake::needs_input);
        const auto offer = std::ranges::search(to_acceptor, std::as_bytes(std::span(std::string_view("pccl-lane-aegis/1"))));
        ASSERT_FALSE(offer.empty());
        offer.back() = std::byte{'0'};  // The acceptor does not know this name, and takes the next one.
        EXPECT_NE(ends.acceptor->handshake(std::exchange(to_acceptor, {}), to_dialler), StreamSecurity::Handshake::done);
        EXPECT_EQ(ends.dialler->handshake(to_dialler, to_acceptor), StreamSecurity::Handshake::failed);
    }
}

TEST_F(RecordChoice, AegisRecordsCanBeTakenOnlyOnce) {
    const Ends ends = lane(RecordKind::aegis, RecordKind::aegis);
    const Shook records(ends);
    EXPECT_ANY_THROW(ends.dialler->take_records(ends.dialler)) << "a second sealer would repeat the nonces";
}

// --------------------------------------------------------------------------------------------------------------- both kinds --

class LaneRecords : public WithSodium, public testing::WithParamInterface<RecordKind> {
protected:
    Shook connect(std::optional<LinkSecret> secret = {}) const { return Shook(lane(GetParam(), GetParam(), secret)); }

    /// Returns three records with the twelve bytes of `data`.
    std::array<Octets, 3> three(RecordSealer &sealer) const {
        std::array<Octets, 3> records;
        for (std::size_t i = 0; i < records.size(); ++i)
            records.at(i) = sealed(sealer, std::span(data).subspan(4 * i, 4));
        return records;
    }

    /// The first `good` records are genuine and in their order.
    void expect_failure(RecordOpener &opener, const Octets &records, std::size_t good) const {
        const Read read = read_all(opener, records, SIZE_MAX, 4);
        EXPECT_EQ(read.end, Outcome::failed);
        EXPECT_TRUE(std::ranges::equal(read.plain, std::span(data).first(4 * good)));
        EXPECT_THAT(opener.why(), testing::HasSubstr(kBadRecord));
    }

    const Octets data = pattern(12);
};
INSTANTIATE_TEST_SUITE_P(Kinds, LaneRecords, testing::Values(RecordKind::tls, RecordKind::aegis),
                         [](const auto &kind) { return kind.param == RecordKind::tls ? "Tls" : "Aegis"; });

TEST_P(LaneRecords, CarryBytesInAnyPieces) {
    const Shook ends = connect();
    const Octets long_data = pattern(40'000);
    for (const std::size_t step : {1, 3, 1000, 16'421, 100'000}) {
        for (const std::size_t room : {777, 16'383, 16'384, 50'000}) {
            const Read read = read_all(*ends.acceptor.opener, sealed(*ends.dialler.sealer, long_data), step, room);
            EXPECT_EQ(read.end, Outcome::needs_input);
            EXPECT_TRUE(read.plain == long_data) << "in steps of " << step << ", into parts of " << room;
        }
    }
}

/// A longer length makes the receiver wait, so a further long record follows.
TEST_P(LaneRecords, FailIfAnyByteIsChanged) {
    const std::size_t length = three(*connect().dialler.sealer)[1].size();
    for (std::size_t at = 0; at < length; ++at) {
        SCOPED_TRACE(at);
        const Shook ends = connect();
        auto records = three(*ends.dialler.sealer);
        records[1][at] ^= std::byte{1};
        expect_failure(*ends.acceptor.opener, joined({records[0], records[1], sealed(*ends.dialler.sealer, pattern(500))}), 1);
    }
}

TEST_P(LaneRecords, FailIfOneIsRepeated) {
    const Shook ends = connect();
    const auto records = three(*ends.dialler.sealer);
    expect_failure(*ends.acceptor.opener, joined({records[0], records[1], records[1]}), 2);
}

TEST_P(LaneRecords, FailIfOneIsLost) {
    const Shook ends = connect();
    const auto records = three(*ends.dialler.sealer);
    expect_failure(*ends.acceptor.opener, joined({records[0], records[2]}), 1);
}

TEST_P(LaneRecords, FailInAnotherOrder) {
    const Shook ends = connect();
    const auto records = three(*ends.dialler.sealer);
    expect_failure(*ends.acceptor.opener, joined({records[1], records[0]}), 0);
}

TEST_P(LaneRecords, FailIfTheyReturnToTheirSender) {
    const Shook ends = connect();
    expect_failure(*ends.dialler.opener, sealed(*ends.dialler.sealer, data), 0);
    expect_failure(*ends.acceptor.opener, sealed(*ends.acceptor.sealer, data), 0);
}

TEST_P(LaneRecords, FailOnAnotherLaneOfTheirLink) {
    const LinkSecret secret = secret_of_a_link(GetParam());
    expect_failure(*connect(secret).acceptor.opener, sealed(*connect(secret).dialler.sealer, data), 0);
}

TEST_P(LaneRecords, DifferInEachLaneAndDirection) {
    const LinkSecret secret = secret_of_a_link(GetParam());
    std::set<Octets> ciphertexts;
    for (const Shook &ends : {connect(), connect(secret), connect(secret)}) {
        for (const auto &sealer : {ends.dialler.sealer, ends.acceptor.sealer}) {
            for (int i = 0; i < 2; ++i) {
                const Octets record = sealed(*sealer, data);
                ciphertexts.emplace(record.begin() + 5, record.begin() + 5 + std::ssize(data));
            }
        }
    }
    EXPECT_EQ(ciphertexts.size(), 12U);
}

TEST_P(LaneRecords, GiveNothingOfATruncatedRecord) {
    const Shook ends = connect();
    auto records = three(*ends.dialler.sealer);
    records[1].pop_back();
    const Read read = read_all(*ends.acceptor.opener, joined({records[0], records[1]}), SIZE_MAX, 100);
    EXPECT_EQ(read.end, Outcome::needs_input);
    EXPECT_EQ(read.plain.size(), 4U);
    EXPECT_EQ(ends.acceptor.opener->buffered(), 0U);
}

TEST_P(LaneRecords, EndOnlyAfterAllTheirRecords) {
    for (const bool loses_one : {false, true}) {
        const Shook ends = connect();
        const auto records = three(*ends.dialler.sealer);
        const Octets all = joined({records[0], records[1], loses_one ? Octets() : records[2], end_record(*ends.dialler.sealer)});
        EXPECT_EQ(read_all(*ends.acceptor.opener, all, SIZE_MAX, 100).end, loses_one ? Outcome::failed : Outcome::ended);
    }
}

TEST_P(LaneRecords, StayFailedAfterABadOne) {
    const Shook ends = connect();
    const auto records = three(*ends.dialler.sealer);
    expect_failure(*ends.acceptor.opener, records[1], 0);
    for (const Octets &genuine : records)
        EXPECT_TRUE(read_all(*ends.acceptor.opener, genuine, SIZE_MAX, 100).plain.empty());
}

TEST_P(LaneRecords, RefuseALongLengthWithoutWaitingForIt) {
    for (const std::size_t step : {1, 5})
        EXPECT_EQ(read_all(*connect().acceptor.opener, from_hex("170303 ffff"), step, 100).end, Outcome::failed);
}

/// With a changed tag, the ciphertext still decrypts to the sender's bytes.
TEST_P(LaneRecords, LeaveNoByteOfABadRecord) {
    constexpr std::byte kUntouched{0xEE};
    for (const std::size_t room : {100, 5000, 6000}) {
        const Shook ends = connect();
        Octets record = sealed(*ends.dialler.sealer, Octets(5000, std::byte{1}));
        record.back() ^= std::byte{1};
        Octets into(room, kUntouched);
        const iovec part = part_of(into);
        const auto opened = ends.acceptor.opener->open(record, {&part, 1});
        EXPECT_EQ(opened.state, Outcome::failed);
        EXPECT_EQ(opened.made, 0U);
        EXPECT_EQ(ends.acceptor.opener->buffered(), 0U);
        EXPECT_THAT(into, testing::Each(testing::AnyOf(kUntouched, std::byte{0})));
    }
}

TEST_P(LaneRecords, CarryTheReasonOfALateRefusal) {
    const TestRun other;
    const Identity foreign = other.peer(1);
    const auto context = must(Context::create(Kind::lane, &foreign, {{run.authority.certificate()}, std::nullopt}, GetParam()));
    const Ends ends{Session::connect(context, {}), Session::accept(run.lanes_of(2))};
    const Shaken shaken = shake(*ends.dialler, *ends.acceptor);
    ASSERT_EQ(shaken.dialler, StreamSecurity::Handshake::done);
    ASSERT_EQ(shaken.acceptor, StreamSecurity::Handshake::failed);
    const auto opener = ends.dialler->take_records(ends.dialler).opener;
    EXPECT_EQ(read_all(*opener, shaken.to_dialler, SIZE_MAX, 100).end, Outcome::failed);
    EXPECT_THAT(opener->why(), testing::StartsWith(kRefusedByOtherEnd));
}

// -------------------------------------------------------------------------------------------------------------------- AEGIS --

class AegisRecords : public WithSodium {
protected:
    static RecordKeys::Secret counting_secret() {
        RecordKeys::Secret secret{};
        for (std::size_t i = 0; i < secret.size(); ++i)
            secret.at(i) = static_cast<std::uint8_t>(i);
        return secret;
    }
};

/// A separate program has computed these bytes from docs/internals/protocol.md, with two records for each key.
TEST_F(AegisRecords, HaveTheDocumentedBytes) {
    AegisSealer sealer(*sodium(), counting_secret(), 2);
    for (const char *const expected : {"1703030024 ce67bd1a f0cebf13394a9c03d34bc98220c26cb207a1aa16849463997ef933ac158b92a6",
                                       "1703030024 1750086a 41ecf57442e930ca3f6288738d3ca4a9300a5dd2087a1c1372c1ff52e9197c39",
                                       "1703030024 fe998445 117210d747e0c94166b46bc0bbf8b3b8a076903cb466dc39d9de28d133733765"})
        EXPECT_EQ(sealed(sealer, std::as_bytes(std::span(std::string_view("pccl")))), from_hex(expected));
}

TEST_F(AegisRecords, TakeTheirSecretsFromTheDocumentedExporter) {
    static SSL *handshake = nullptr;
    const auto context = run.lanes_of(1);
    SSL_CTX_set_info_callback(context->native(), [](const SSL *ssl, int, int) { handshake = const_cast<SSL *>(ssl); });
    const Ends ends{Session::connect(context, {}), Session::accept(run.lanes_of(2))};
    const Shook records(ends);
    const auto opens = [](RecordSealer &sealer, std::string_view direction) {
        const std::string_view label = "EXPORTER-pccl-records";
        RecordKeys::Secret secret{};
        SSL_export_keying_material(handshake, secret.data(), secret.size(), label.data(), label.size(),
                                   reinterpret_cast<const unsigned char *>(direction.data()), direction.size(), 1);
        AegisOpener opener(*sodium(), secret);
        return read_all(opener, sealed(sealer, pattern(9)), SIZE_MAX, 100).plain == pattern(9);
    };
    EXPECT_TRUE(opens(*records.dialler.sealer, "1 AEGIS-128L from the dialler"));
    EXPECT_TRUE(opens(*records.acceptor.sealer, "1 AEGIS-128L from the acceptor"));
}

TEST_F(AegisRecords, ReplaceTheirKeyAndRepeatNoNonce) {
    constexpr std::size_t kPerKey = 300;  // The counter then has two bytes.
    RecordKeys keys(counting_secret(), kPerKey);
    std::set<RecordKeys::Nonce> nonces;
    std::set<std::string> used_keys;
    for (std::size_t record = 0; record < 3 * kPerKey; ++record) {
        ASSERT_TRUE(nonces.insert(keys.next()).second);
        used_keys.emplace(keys.key(), keys.key() + 16);
        ASSERT_EQ(used_keys.size(), record / kPerKey + 1);
    }
}

TEST_F(AegisRecords, OpenAcrossTheReplacementOfAKey) {
    const Octets data = pattern(7 * RecordSealer::kMaxPlain);
    AegisSealer sealer(*sodium(), counting_secret(), 2);
    const Octets records = sealed(sealer, data);
    AegisOpener in_step(*sodium(), counting_secret(), nullptr, 2);
    EXPECT_TRUE(read_all(in_step, records, 5000, 20'000).plain == data);
    AegisOpener with_old_key(*sodium(), counting_secret());
    EXPECT_EQ(read_all(with_old_key, records, 5000, 20'000).plain.size(), 2 * RecordSealer::kMaxPlain);
}

TEST_F(AegisRecords, BoundTheirLengthOnBothSides) {
    const auto outcome_of = [](const Octets &bytes) {
        AegisOpener opener(*sodium(), counting_secret());
        return read_all(opener, bytes, SIZE_MAX, 100).end;
    };
    EXPECT_EQ(outcome_of(from_hex("170303 4020")), Outcome::needs_input);
    EXPECT_EQ(outcome_of(from_hex("170303 4021")), Outcome::failed);
    EXPECT_EQ(outcome_of(from_hex("170303 0000")), Outcome::failed);
    EXPECT_EQ(outcome_of(joined({from_hex("170303 001f"), Octets(31)})), Outcome::failed) << "it is shorter than a tag";
}

#ifndef _WIN32
/// The child has a copy of the counter, so its next record would have the nonce of the parent's.
TEST_F(AegisRecords, AreNotSealedByTheChildOfAFork) {
    GTEST_FLAG_SET(death_test_style, "fast");
    AegisSealer sealer(*sodium(), counting_secret());
    const Octets data = pattern(9);
    const auto is_refused = [&] {
        Octets record(RecordSealer::kMaxRecord);
        const iovec part = part_of(data);
        return sealer.seal({&part, 1}, record).made == 0 && sealer.seal_end(record) == 0 && !sealer.why().empty();
    };
    EXPECT_EXIT(std::_Exit(is_refused() ? 0 : 1), testing::ExitedWithCode(0), "");
    AegisOpener opener(*sodium(), counting_secret());
    EXPECT_EQ(read_all(opener, sealed(sealer, data), SIZE_MAX, 100).plain, data);
}
#endif

}  // namespace
}  // namespace pccl::tls
