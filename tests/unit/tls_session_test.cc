// Handshakes and records between two sessions in memory, as master and peer (control) and as two peers (lane).
#include "tls/session.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tls/groups.h"
#include "unit/tls_fixture.h"

namespace pccl::tls {
namespace {

using testing::HasSubstr;
using Handshake = StreamSecurity::Handshake;
using State = StreamSecurity::Opened::State;

class TlsHandshake : public testing::Test {
protected:
    std::unique_ptr<Session> dial_peer(std::uint64_t self, std::uint64_t other) const {
        return Session::connect(run.lanes_of(self), {run.name_of(other), ""});
    }
    std::unique_ptr<Session> dial_master() const { return Session::connect(run.joining(), to_master()); }
    static Expectation to_master() {
        Expectation expect;
        expect.master = true;
        return expect;
    }
    /// The dialler refuses the acceptor's certificate, and the acceptor learns it.
    static std::string dialler_refuses(Session &dialler, Session &acceptor) {
        const Shaken shaken = shake(dialler, acceptor);
        EXPECT_EQ(shaken.dialler, Handshake::failed);
        EXPECT_EQ(shaken.acceptor, Handshake::failed);
        EXPECT_THAT(acceptor.why(), HasSubstr("the other end refused the handshake: "));
        return dialler.why();
    }
    /// The acceptor refuses the dialler, which learns it when it reads.
    static std::string acceptor_refuses(Session &dialler, Session &acceptor) {
        Shaken shaken = shake(dialler, acceptor);
        EXPECT_EQ(shaken.dialler, Handshake::done);
        EXPECT_EQ(shaken.acceptor, Handshake::failed);
        EXPECT_EQ(read_all(dialler, shaken.to_dialler, SIZE_MAX, 100).end, State::failed);
        EXPECT_THAT(dialler.why(), HasSubstr("the other end refused the handshake: "));
        return acceptor.why();
    }

    TestRun run;
};

TEST_F(TlsHandshake, ProvesBothPeersOfALane) {
    const auto dialler = dial_peer(1, 2), acceptor = Session::accept(run.lanes_of(2));
    ASSERT_TRUE(shake(*dialler, *acceptor).done()) << dialler->why() << "; " << acceptor->why();
    EXPECT_EQ(dialler->peer(), run.name_of(2));
    EXPECT_EQ(acceptor->peer(), run.name_of(1));
    EXPECT_TRUE(acceptor->showed_certificate());
    EXPECT_FALSE(acceptor->resumed());
    EXPECT_EQ(dialler->link_secret(), acceptor->link_secret());
    EXPECT_NE(dialler->link_secret(), LinkSecret{});
}

TEST_F(TlsHandshake, WorksWithOneByteAtATime) {
    const auto dialler = dial_peer(1, 2), acceptor = Session::accept(run.lanes_of(2));
    EXPECT_TRUE(shake(*dialler, *acceptor, 1).done()) << dialler->why() << "; " << acceptor->why();
}

TEST_F(TlsHandshake, RecognizesTheMasterByItsAuthority) {
    const auto dialler = dial_master(), acceptor = Session::accept(run.master_context());
    ASSERT_TRUE(shake(*dialler, *acceptor).done()) << dialler->why() << "; " << acceptor->why();
    EXPECT_FALSE(acceptor->showed_certificate());
    EXPECT_EQ(acceptor->peer(), std::nullopt);
}

TEST_F(TlsHandshake, RefusesAMasterOfAnotherAuthority) {
    const auto dialler = dial_master(), acceptor = Session::accept(TestRun().master_context());
    EXPECT_THAT(dialler_refuses(*dialler, *acceptor), HasSubstr("another authority than the one that the join string names"));
}

/// The authority signs the certificates of peers as well, so its name alone does not make a master.
TEST_F(TlsHandshake, RefusesAPeerInThePlaceOfTheMaster) {
    Identity peer = run.peer(1);
    peer.chain.push_back(run.authority.certificate());
    const auto acceptor = Session::accept(must(Context::create(Kind::control, &peer, {})));
    EXPECT_THAT(dialler_refuses(*dial_master(), *acceptor), HasSubstr("does not belong to a master"));
}

TEST_F(TlsHandshake, RefusesAPeerOfAnotherAuthority) {
    const TestRun other;
    EXPECT_THAT(dialler_refuses(*dial_peer(1, 2), *Session::accept(other.lanes_of(2))), HasSubstr("the certificate is refused"));
    // A dialler that accepts everybody shows the acceptor's own check.
    const Identity identity = other.peer(1);
    const auto careless = must(Context::create(Kind::lane, &identity, {}));
    EXPECT_THAT(acceptor_refuses(*Session::connect(careless, {}), *Session::accept(run.lanes_of(2))),
                HasSubstr("the certificate is refused"));
}

TEST_F(TlsHandshake, RefusesCertificatesOutsideTheirTime) {
    for (const Duration later : {2 * TestRun::kHour, -2 * TestRun::kHour}) {
        const Identity identity = run.peer(1);
        const auto now = [at = run.now + later] { return at; };
        const auto context = must(Context::create(Kind::lane, &identity, {{run.authority.certificate()}, std::nullopt, now}));
        const auto dialler = Session::connect(context, {run.name_of(2), ""});
        EXPECT_THAT(dialler_refuses(*dialler, *Session::accept(run.lanes_of(2))),
                    HasSubstr(later > Duration{} ? "has expired" : "not yet valid"));
    }
}

TEST_F(TlsHandshake, RefusesAnotherPeerThanTheExpectedOne) {
    EXPECT_EQ(dialler_refuses(*dial_peer(1, 2), *Session::accept(run.lanes_of(3))),
              "the certificate belongs to " + to_string(PeerId{3}) + ", not to " + to_string(PeerId{2}));
}

TEST_F(TlsHandshake, RefusesAPeerOfAnotherRun) {
    const PeerName elsewhere{RunLabel::of(run_secret(2)), PeerId{2}};
    const auto dialler = Session::connect(run.lanes_of(1), {elsewhere, ""});
    EXPECT_EQ(dialler_refuses(*dialler, *Session::accept(run.lanes_of(2))), "the certificate belongs to another run");
}

TEST_F(TlsHandshake, RefusesADiallerWithoutACertificate) {
    const auto anonymous = must(Context::create(Kind::lane, nullptr, {{run.authority.certificate()}, std::nullopt}));
    const auto dialler = Session::connect(anonymous, {run.name_of(2), ""});
    EXPECT_THAT(acceptor_refuses(*dialler, *Session::accept(run.lanes_of(2))), HasSubstr("did not return a certificate"));
    EXPECT_THAT(dialler->why(), HasSubstr("certificate required"));
}

TEST_F(TlsHandshake, RefusesAConnectionOfTheOtherKind) {
    const Identity identity = run.peer(1);
    const Trust trust{{run.authority.certificate()}, std::nullopt};
    const auto control = must(Context::create(Kind::control, &identity, trust));
    const auto dialler = Session::connect(control, {run.name_of(2), ""}), acceptor = Session::accept(run.lanes_of(2));
    const Shaken shaken = shake(*dialler, *acceptor);
    EXPECT_EQ(shaken.dialler, Handshake::failed);
    EXPECT_EQ(shaken.acceptor, Handshake::failed);
    EXPECT_THAT(dialler->why(), HasSubstr("no application protocol"));
}

TEST_F(TlsHandshake, DetectsThatTheOtherEndDoesNotUseTls) {
    for (const auto &session : {dial_peer(1, 2), Session::accept(run.lanes_of(2))}) {
        std::vector<std::byte> answer;
        EXPECT_EQ(session->handshake({}, answer), Handshake::needs_input);
        answer.clear();
        EXPECT_EQ(session->handshake(std::as_bytes(std::span("PCCL")), answer), Handshake::failed);
        EXPECT_TRUE(session->not_tls());
        EXPECT_EQ(session->why(), "the other end does not use TLS");
        EXPECT_TRUE(answer.empty());
    }
}

TEST_F(TlsHandshake, LeavesNoErrorInTheThreadAfterAFailure) {
    const auto dialler = dial_peer(1, 3), acceptor = Session::accept(run.lanes_of(2));
    dialler_refuses(*dialler, *acceptor);
    EXPECT_EQ(ERR_peek_error(), 0U);
}

/// As under the FIPS provider, which lacks the first group. The other end prefers X25519, and has to try again.
TEST_F(TlsHandshake, UsesTheGroupsThatOpenSslHas) {
    const auto limited = run.lanes_of(2);
    EXPECT_FALSE(offer_groups(limited->native(), {"NoSuchGroup"}));
    ASSERT_TRUE(offer_groups(limited->native(), {"NoSuchGroup", "P-256"}));
    EXPECT_EQ(ERR_peek_error(), 0U);
    const auto dialler = dial_peer(1, 2), acceptor = Session::accept(limited);
    EXPECT_TRUE(shake(*dialler, *acceptor).done()) << dialler->why() << "; " << acceptor->why();
}

TEST_F(TlsHandshake, ChecksTheHostInACertificateOfAnOperator) {
    const Identity identity = own_certificate("DNS:master.example,IP:127.0.0.1");
    const Trust trust{identity.chain, std::nullopt};
    const auto master = must(Context::create(Kind::control, &identity, {}));
    const auto peer = must(Context::create(Kind::control, nullptr, trust));
    for (const char *host : {"master.example", "127.0.0.1"})
        EXPECT_TRUE(shake(*Session::connect(peer, {{}, host}), *Session::accept(master)).done()) << host;
    for (const char *host : {"example", "other.example", "127.0.0.2", "operator"})
        EXPECT_EQ(dialler_refuses(*Session::connect(peer, {{}, host}), *Session::accept(master)),
                  "the certificate does not name the host " + std::string(host));
}

TEST_F(TlsHandshake, NeedsTheKeyOfTheCertificate) {
    const Identity mixed{run.peer(1).key, run.peer(1).chain};
    const auto context = Context::create(Kind::lane, &mixed, {});
    ASSERT_FALSE(context);
    EXPECT_EQ(context.error().code, pcclInvalidArgument);
    EXPECT_THAT(context.error().what, HasSubstr("does not belong to the certificate"));
}

// --------------------------------------------------------------------------------------------------------------- resumption --

class TlsResumption : public TlsHandshake {
protected:
    TlsResumption() {
        const auto first = dial_peer(1, 2), acceptor = Session::accept(run.lanes_of(2));
        EXPECT_TRUE(shake(*first, *acceptor).done());
        secret = first->link_secret();
    }
    std::unique_ptr<Session> dial(const std::string &link, const LinkSecret &with) const {
        return Session::connect(run.lanes_of(1), {run.name_of(2), "", link, with});
    }
    std::unique_ptr<Session> accept() const {
        return Session::accept(run.lanes_of(2), [this](std::string_view link) {
            return link == "1-2-0" ? std::optional(Session::KnownLink{secret, run.name_of(1)}) : std::nullopt;
        });
    }

    LinkSecret secret{};
};

TEST_F(TlsResumption, ProvesThePeersWithoutCertificates) {
    const auto dialler = dial("1-2-0", secret), acceptor = accept();
    ASSERT_TRUE(shake(*dialler, *acceptor).done()) << dialler->why() << "; " << acceptor->why();
    EXPECT_TRUE(dialler->resumed());
    EXPECT_TRUE(acceptor->resumed());
    EXPECT_FALSE(acceptor->showed_certificate());
    EXPECT_EQ(dialler->peer(), run.name_of(2));
    EXPECT_EQ(acceptor->peer(), run.name_of(1));
    EXPECT_EQ(dialler->link_secret(), acceptor->link_secret());
    EXPECT_NE(dialler->link_secret(), secret) << "each lane has keys of its own";
    const auto data = pattern(100);
    EXPECT_EQ(read_all(*acceptor, sealed(*dialler, data), SIZE_MAX, 100).plain, data);
}

TEST_F(TlsResumption, FallsBackToCertificatesForAnUnknownLink) {
    const auto dialler = dial("1-2-1", secret), acceptor = accept();
    ASSERT_TRUE(shake(*dialler, *acceptor).done()) << dialler->why() << "; " << acceptor->why();
    EXPECT_FALSE(dialler->resumed());
    EXPECT_TRUE(acceptor->showed_certificate());
    EXPECT_EQ(acceptor->peer(), run.name_of(1));
}

TEST_F(TlsResumption, FailsWithAWrongSecret) {
    LinkSecret wrong = secret;
    wrong[31] ^= 1;
    const auto dialler = dial("1-2-0", wrong), acceptor = accept();
    const Shaken shaken = shake(*dialler, *acceptor);
    EXPECT_EQ(shaken.dialler, Handshake::failed);
    EXPECT_EQ(shaken.acceptor, Handshake::failed);
    EXPECT_FALSE(acceptor->resumed());
}

// ------------------------------------------------------------------------------------------------------------------ records --

class TlsRecords : public testing::TestWithParam<Kind> {
protected:
    TlsRecords() {
        const bool lane = GetParam() == Kind::lane;
        here = lane ? Session::connect(run.lanes_of(1), {run.name_of(2), ""}) : Session::connect(run.joining(), {});
        there = Session::accept(lane ? run.lanes_of(2) : run.master_context());
        EXPECT_TRUE(shake(*here, *there).done()) << here->why() << "; " << there->why();
        EXPECT_TRUE(here->take_rest().empty());
        EXPECT_TRUE(there->take_rest().empty());
    }
    /// Three records of the dialler with the bytes 0 to 11.
    std::array<std::vector<std::byte>, 3> three() {
        std::array<std::vector<std::byte>, 3> records;
        for (std::size_t i = 0; i < 3; ++i)
            records[i] = sealed(*here, std::span(data).subspan(4 * i, 4));
        return records;
    }
    /// The acceptor reads the records, of which the first `good` ones are genuine and in their order.
    void expect_failure(const std::vector<std::vector<std::byte>> &records, std::size_t good) {
        std::vector<std::byte> all;
        for (const auto &record : records)
            all.insert(all.end(), record.begin(), record.end());
        const Read read = read_all(*there, all, SIZE_MAX, 4);
        EXPECT_EQ(read.end, State::failed);
        EXPECT_EQ(read.plain, std::vector(data.begin(), data.begin() + static_cast<std::ptrdiff_t>(4 * good)));
        EXPECT_FALSE(there->why().empty());
    }

    TestRun run;
    std::unique_ptr<Session> here, there;
    const std::vector<std::byte> data = pattern(12);
};
INSTANTIATE_TEST_SUITE_P(Kinds, TlsRecords, testing::Values(Kind::control, Kind::lane),
                         [](const auto &kind) { return kind.param == Kind::control ? "Control" : "Lane"; });

TEST_P(TlsRecords, CarryBytesInBothDirections) {
    const auto long_data = pattern(100'000);
    for (const auto &[from, to] : {std::pair(here.get(), there.get()), std::pair(there.get(), here.get())}) {
        for (const std::size_t step : {std::size_t{1}, std::size_t{1000}, long_data.size() * 2}) {
            const Read read = read_all(*to, sealed(*from, long_data), step, 777);
            EXPECT_EQ(read.end, State::needs_input);
            EXPECT_TRUE(read.plain == long_data) << "in steps of " << step;
        }
    }
    EXPECT_EQ(there->buffered(), 0u);
}

TEST_P(TlsRecords, JoinSmallPartsAndBeginAtALargeOne) {
    const auto plain = pattern(9100);
    const auto all = std::span(plain);
    const iovec parts[] = {part_of(all.first(40)), {nullptr, 0}, part_of(all.subspan(40, 60)), part_of(all.subspan(100))};
    std::vector<std::byte> record(StreamSecurity::kMaxRecord);
    const auto first = here->seal(parts, record);
    EXPECT_EQ(first.taken, 100u);
    EXPECT_TRUE(std::ranges::equal(read_all(*there, std::span(record).first(first.made), SIZE_MAX, 7).plain, all.first(100)));
    EXPECT_EQ(here->seal(std::span(parts).subspan(3), record).taken, 9000u);
}

TEST_P(TlsRecords, UpdateTheirKeyInTime) {
    const std::size_t usual = sealed(*there, data).size();
    here->skip_records(Session::kRecordsPerKey - 2);
    for (int i = 0; i < 4; ++i) {
        const auto records = sealed(*here, data);
        EXPECT_EQ(records.size() > usual, i == 2) << "a KeyUpdate precedes the first record of the next key";
        EXPECT_EQ(read_all(*there, records, 5, 100).plain, data);
    }
}

TEST_P(TlsRecords, WriteNothingBeforeTheTagIsChecked) {
    auto record = sealed(*here, pattern(5000));
    record.back() ^= std::byte{1};
    std::vector<std::byte> into(5000);
    const iovec part = part_of(into);
    EXPECT_EQ(there->open(record, {&part, 1}).state, State::failed);
    EXPECT_EQ(into, std::vector<std::byte>(5000));
}

TEST_P(TlsRecords, EndWithAnAlertThatIsNoFailure) {
    auto records = sealed(*here, data);
    std::array<std::byte, 128> last;
    records.insert(records.end(), last.begin(), last.begin() + static_cast<std::ptrdiff_t>(here->seal_end(last)));
    ERR_raise(ERR_LIB_SSL, SSL_R_TLSV1_ALERT_UNKNOWN_CA);  // of another connection of this thread
    const Read read = read_all(*there, records, SIZE_MAX, 100);
    ERR_clear_error();
    EXPECT_EQ(read.plain, data);
    EXPECT_EQ(read.end, State::ended);
}

TEST_P(TlsRecords, DoNotContainTheirText) {
    const std::string text = "a text that nobody else may read";
    const auto records = sealed(*here, std::as_bytes(std::span(text)));
    EXPECT_EQ(std::ranges::search(records, std::as_bytes(std::span(text)).first(8)).size(), 0u);
}

TEST_P(TlsRecords, FailIfAByteIsChanged) {
    auto records = three();
    records[1].back() ^= std::byte{1};
    expect_failure({records[0], records[1], records[2]}, 1);
}

TEST_P(TlsRecords, FailIfOneIsRepeated) {
    const auto records = three();
    expect_failure({records[0], records[1], records[1]}, 2);
}

TEST_P(TlsRecords, KeepTheReasonWhenALaterWriteFails) {
    expect_failure({three()[1]}, 0);
    std::vector<std::byte> record(StreamSecurity::kMaxRecord);
    const iovec part = part_of(data);
    (void)there->seal({&part, 1}, record);
    EXPECT_THAT(there->why(), HasSubstr(kBadRecord));
}

TEST_P(TlsRecords, FailIfOneIsLost) {
    const auto records = three();
    expect_failure({records[0], records[2]}, 1);
}

TEST_P(TlsRecords, FailInAnotherOrder) {
    const auto records = three();
    expect_failure({records[1], records[0]}, 0);
}

TEST_P(TlsRecords, FailIfTheyReturnToTheirSender) {
    const Read read = read_all(*here, sealed(*here, data), SIZE_MAX, 100);
    EXPECT_EQ(read.end, State::failed);
    EXPECT_TRUE(read.plain.empty());
}

TEST_F(TlsHandshake, LeavesTheRecordsThatArriveBehindIt) {
    const auto dialler = dial_peer(1, 2), acceptor = Session::accept(run.lanes_of(2));
    std::vector<std::byte> to_acceptor, to_dialler;
    ASSERT_EQ(dialler->handshake({}, to_acceptor), Handshake::needs_input);
    ASSERT_EQ(acceptor->handshake(to_acceptor, to_dialler), Handshake::needs_input);
    to_acceptor.clear();
    ASSERT_EQ(dialler->handshake(to_dialler, to_acceptor), Handshake::done);
    const auto data = pattern(50);
    const auto records = sealed(*dialler, data);
    to_acceptor.insert(to_acceptor.end(), records.begin(), records.end());
    ASSERT_EQ(acceptor->handshake(to_acceptor, to_dialler), Handshake::done);
    const auto rest = acceptor->take_rest();
    EXPECT_EQ(rest, records);
    EXPECT_EQ(read_all(*acceptor, rest, SIZE_MAX, 100).plain, data);
}

}  // namespace
}  // namespace pccl::tls
