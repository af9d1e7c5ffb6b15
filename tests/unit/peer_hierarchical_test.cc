// All members of a hierarchical all-reduce in one thread, with frames that arrive in a random order: the results against float64,
// for every layout of small groups. And the frames that a member rejects.
#include "peer/ops/routed_op.h"

#include <cmath>
#include <random>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "collective/algorithm.h"
#include "unit/peer_operation.h"

namespace pccl::peer {
namespace {

using collective::HierarchicalPlan;
using collective::Sites;
using ::testing::HasSubstr;
using wire::FrameHeader;
using wire::FrameKind;

/// The links of a group, which are not connected: the test carries the frames.
class Links {
public:
    explicit Links(std::size_t members) {
        for (std::size_t from = 0; from < members; ++from) {
            for (std::size_t to = 0; to < members; ++to) {
                all_.push_back(std::make_shared<Link>(io_, owner_, owner_, consumers_, table.recorder(),
                                                      wire::OpenLink{PeerId{}, 0, true, {}, 0, {}},
                                                      wire::LinkHello{{}, PeerId{from + 1}, PeerId{to + 1}, 0, {}}, options_,
                                                      table.credentials(), table.worker_choice(), Duration{}));
            }
        }
        members_ = members;
    }
    Link &at(std::size_t from, std::size_t to) { return *all_[from * members_ + to]; }

private:
    asio::io_context io_;
    SilentOwner owner_;
    Options options_;
    FrameConsumers consumers_;

public:
    LinkTable table{io_, owner_, options_};

private:
    std::size_t members_ = 0;
    std::vector<std::shared_ptr<Link>> all_;
};

/// One site stands for a grid.
class Group {
public:
    Group(const op::OperationSpec &spec, const Sites &sites, Links &links, const Sites &hosts = {}, bool full_mesh = true)
        : links_(links), random_(sites.size()) {
        std::vector<PeerId> ring;
        for (std::size_t rank = 0; rank < sites.size(); ++rank)
            ring.push_back(PeerId{rank + 1});
        const auto plan = std::ranges::max(sites) == 0 ? HierarchicalPlan::grid(spec.count, ring)
                                                       : HierarchicalPlan(spec.count, op::size_of(spec.type), sites,
                                                                          collective::sums_cross(spec), hosts, full_mesh);
        inputs.resize(sites.size(), std::vector<float>(spec.count));
        results.resize(sites.size(), std::vector<float>(spec.count, -1));
        requests_.resize(sites.size());
        for (std::size_t rank = 0; rank < sites.size(); ++rank) {
            for (float &value : inputs[rank])
                value = std::uniform_real_distribution<float>(-1, 2)(random_);
            requests_[rank].spec = spec;
            requests_[rank].set_buffers(inputs[rank].data(), results[rank].data());
            const auto routes =
                std::make_shared<collective::Routes>(collective::hierarchical_routes(spec, plan, ring.size(), rank));
            members_.push_back(std::make_unique<RoutedOp>(OpId{}, requests_[rank], 7, ring, routes, pool_, links.table));
            members_[rank]->begin();
            for (std::size_t other = 0; other < sites.size(); ++other)
                members_[rank]->posted_at(links_.at(rank, other));
        }
    }

    /// Carries frames in a random order until there are none. Returns the bytes between sites, by site of the sender.
    std::vector<std::size_t> run(const Sites &sites) {
        std::vector<std::size_t> crossed(sites.size());
        std::vector<std::pair<std::size_t, std::size_t>> pairs;
        for (std::size_t from = 0; from < members_.size(); ++from) {
            for (std::size_t to = 0; to < members_.size(); ++to) {
                if (from != to) pairs.emplace_back(from, to);
            }
        }
        for (bool any = true; any;) {
            any = false;
            std::ranges::shuffle(pairs, random_);
            for (const auto &[from, to] : pairs) {
                OutFrame frame;
                if (frames >= killed_after && (from == victim || to == victim)) continue;
                if (!members_[from]->produce(links_.at(from, to), frame)) continue;
                ++frames;
                any = true;
                if (sites[from] != sites[to]) crossed[sites[from]] += frame.header.bytes;
                deliver(from, to, frame);
            }
        }
        return crossed;
    }
    bool finished() const {
        return std::ranges::all_of(members_,
                                   [](const auto &member) { return member->finished() && member->waits_for().empty(); });
    }

    const Operation &member(std::size_t rank) const { return *members_[rank]; }

    std::vector<std::vector<float>> inputs, results;
    std::size_t frames = 0, victim = 0, killed_after = SIZE_MAX;

private:
    void deliver(std::size_t from, std::size_t to, const OutFrame &frame) {
        Operation &member = *members_[to];
        const char *const why = member.reject_reason(PeerId{from + 1}, frame.header);
        ASSERT_EQ(why, nullptr) << why;
        EXPECT_EQ(kernel::checksum(frame.payload, frame.header.bytes), frame.header.checksum);
        EXPECT_NE(members_[from]->source(PeerId{to + 1}, frame.header).memory, Source::Memory::none);
        const Intake take = member.prepare_receive(frame.header);
        ASSERT_EQ(take.action, Intake::Action::take);
        std::memcpy(take.into, frame.payload, frame.header.bytes);
        (void)member.receive({frame.header, take.into, take.keep, nullptr});
        EXPECT_NE(member.reject_reason(PeerId{from + 1}, frame.header), nullptr) << "it arrives a second time";
    }

    Links &links_;
    std::mt19937 random_;
    BufferPool pool_;
    std::vector<ReduceRequest> requests_;
    std::vector<std::unique_ptr<Operation>> members_;
};

/// All ways to divide members among 2 to 4 sites, up to the numbers of the sites.
std::vector<Sites> layouts(std::size_t members) {
    std::vector<Sites> all{{0}};
    for (std::size_t i = 1; i < members; ++i) {
        std::vector<Sites> longer;
        for (const Sites &sites : all) {
            const std::uint32_t next = *std::ranges::max_element(sites) + 1;
            for (std::uint32_t site = 0; site <= std::min(next, 3U); ++site) {
                longer.push_back(sites);
                longer.back().push_back(site);
            }
        }
        all = std::move(longer);
    }
    std::erase_if(all, [](const Sites &sites) { return *std::ranges::max_element(sites) == 0; });
    return all;
}

op::OperationSpec average(std::size_t count) {
    op::OperationSpec spec;
    spec.collective = op::Collective::all_reduce;
    spec.count = count;
    spec.type = op::Type::f32;
    spec.op = op::Op::avg;
    return spec;
}

/// Returns the largest error against float64. All members must have the same bits.
double error_of(const op::OperationSpec &spec, const Sites &sites, Links &links, const Sites &hosts = {}, bool full_mesh = true) {
    Group group(spec, sites, links, hosts, full_mesh);
    group.run(sites);
    EXPECT_TRUE(group.finished());
    double worst = 0;
    for (std::size_t i = 0; i < spec.count; ++i) {
        double sum = 0;
        for (const auto &input : group.inputs)
            sum += input[i];
        worst = std::max(worst, std::abs(group.results[0][i] - sum / static_cast<double>(sites.size())));
    }
    for (const auto &result : group.results)
        EXPECT_EQ(result, group.results[0]);
    return worst;
}

TEST(Hierarchical, EveryLayoutOfSmallGroupsIsExact) {
    for (std::size_t members = 2; members <= 6; ++members) {
        Links links(members);
        for (const Sites &sites : layouts(members)) {
            for (const std::size_t count : {1, 511, 4097, 20011})
                ASSERT_LT(error_of(average(count), sites, links), 1e-6) << count << ' ' << testing::PrintToString(sites);
        }
    }
}

TEST(Hierarchical, GridIsRoundedThreeTimes) {
    for (const std::size_t members : {4, 5, 11, 27}) {
        Links links(members);
        for (const std::size_t count : {1, 5003, 70001}) {
            op::OperationSpec spec = average(count);
            spec.quantization = {op::Quant::min_max, op::Type::u8, 0, {}};
            ASSERT_LT(error_of(spec, Sites(members), links), 1.5 * 3 / 255.0) << members << ' ' << count;
        }
    }
}

TEST(Hierarchical, GridHasNoWrongResultAfterAnyKill) {
    const Sites sites(7);
    Links links(sites.size());
    op::OperationSpec spec = average(2500);
    spec.quantization = {op::Quant::min_max, op::Type::u8, 0, {}};
    Group whole(spec, sites, links);
    whole.run(sites);
    for (std::size_t moment = 0; moment < whole.frames * sites.size(); ++moment) {
        Group group(spec, sites, links);
        group.victim = moment % sites.size();
        group.killed_after = moment / sites.size();
        group.run(sites);
        ASSERT_EQ(group.inputs, whole.inputs);
        for (std::size_t rank = 0; rank < sites.size(); ++rank) {
            const Operation &member = group.member(rank);
            ASSERT_TRUE(member.finished() ? group.results[rank] == whole.results[0] : !member.waits_for().empty()) << moment;
        }
    }
}

TEST(Hierarchical, GridHasFewPartners) {
    for (const auto &[members, most] : {std::pair(25U, 8), {32, 14}, {61, 20}, {64, 14}, {255, 30}, {256, 30}}) {
        std::vector<PeerId> ring(members);
        std::ranges::generate(ring, [next = 1000U]() mutable { return PeerId{--next}; });
        const auto plan = HierarchicalPlan::grid(1U << 24U, ring);
        for (std::size_t rank = 0; rank < members; ++rank)
            ASSERT_LE(std::ranges::count(plan.partners(rank), true), most) << members;
    }
}

TEST(Hierarchical, EveryLayoutIsRoundedAtMostTwice) {
    for (std::size_t members = 2; members <= 5; ++members) {
        Links links(members);
        for (const Sites &sites : layouts(members)) {
            op::OperationSpec spec = average(5003);
            spec.quantization = {op::Quant::min_max, op::Type::u8, 0, {}};
            // Half a step of a sum of this many values between -1 and 2, and another one of the result.
            ASSERT_LT(error_of(spec, sites, links), 3 / 255.0 * 1.01) << testing::PrintToString(sites);
        }
    }
}

TEST(Hierarchical, EverySiteSendsTheLeastPossible) {
    const Sites two{0, 0, 0, 0, 1, 1, 1, 1}, three{0, 0, 1, 1, 2, 2};
    const std::size_t count = 1 << 20;
    Links links(8);
    for (const std::size_t bytes : Group(average(count), two, links).run(two))
        EXPECT_TRUE(bytes == 0 || bytes == 4 * count) << bytes;
    const auto crossed = Group(average(count), three, links).run(three);
    for (std::size_t site = 0; site < 3; ++site)
        EXPECT_NEAR(static_cast<double>(crossed[site]) / (4 * count), 4.0 / 3, 0.05);
}

TEST(Hierarchical, EveryDivisionIntoHostsIsExact) {
    Links links(6);
    for (const Sites &sites : {Sites{0, 0, 0, 0, 0, 1}, Sites{0, 1, 0, 2, 0, 0}}) {
        for (const Sites &hosts : layouts(6))
            ASSERT_LT(error_of(average(12007), sites, links, hosts), 1e-6) << testing::PrintToString(hosts);
    }
}

TEST(Hierarchical, TwoSitesAlongARingAreExact) {
    Links links(7);
    for (Sites sites : {Sites{0, 0, 0, 0, 1, 1, 1}, Sites{0, 0, 0, 0, 0, 0, 1}}) {
        for (std::size_t turn = 0; turn < sites.size(); ++turn) {
            std::ranges::rotate(sites, sites.begin() + 1);
            ASSERT_LT(error_of(average(20011), sites, links, {}, false), 1e-6) << testing::PrintToString(sites);
        }
    }
}

TEST(Hierarchical, TrafficOfAHostDoesNotGrowWithItsMembers) {
    const Sites sites{0, 0, 0, 0, 0, 0, 0, 0, 1}, hosts{0, 0, 0, 0, 1, 1, 1, 1, 2};
    const std::size_t count = 1 << 18, bytes = 4 * count;
    Links links(9);
    EXPECT_EQ(Group(average(count), sites, links, hosts).run(hosts)[0], bytes + bytes / 2)
        << "to the other host, and to the other site";
    EXPECT_EQ(Group(average(count), sites, links).run(hosts)[0], 4 * bytes + bytes / 2);
}

/// Rank 1 of six: ranks 0 to 2 are at one site, and it heads the chunks 1, 4, 7...
class HierarchicalMember : public testing::Test, protected OneMember {
protected:
    static constexpr std::size_t kCount = 40000000;
    const std::vector<PeerId> ring{PeerId{10}, PeerId{11}, PeerId{12}, PeerId{13}, PeerId{14}, PeerId{15}};
    const HierarchicalPlan plan{kCount, 4, {0, 0, 0, 1, 1, 1}, true};
    std::vector<float> send = std::vector<float>(kCount, 1.0F), recv = std::vector<float>(kCount, 0.0F);

    void SetUp() override {
        describe(op::Collective::all_reduce, kCount);
        request.set_buffers(send.data(), recv.data());
        follow(ring, collective::hierarchical_routes(request.spec, plan, 6, 1));
    }
    FrameHeader frame(FrameKind kind, std::size_t from, std::size_t chunk) const {
        FrameHeader header;
        header.kind = kind;
        header.hop = static_cast<std::uint16_t>(from);
        header.aux = static_cast<std::uint32_t>(chunk);
        if (kind != FrameKind::reduce_credit && chunk < plan.chunks())
            header.bytes = static_cast<std::uint32_t>(plan.chunk(chunk).count * 4);
        return header;
    }
    std::string reject_reason(const FrameHeader &header) const {
        return OneMember::reject_reason(header.hop < ring.size() ? ring[header.hop] : PeerId{99}, header);
    }
    void deliver(const FrameHeader &header, float value) { OneMember::deliver(ring[header.hop], header, value); }
};

TEST_F(HierarchicalMember, CombinesInputsAndSumsInAnyOrderOfArrival) {
    deliver(frame(FrameKind::reduce_chunk, 4, 1), 40);
    deliver(frame(FrameKind::reduce_chunk, 2, 1), 2);
    EXPECT_EQ(recv[plan.chunk(1).begin], 0.0F);
    deliver(frame(FrameKind::reduce_chunk, 0, 1), 10);
    EXPECT_EQ(recv[plan.chunk(1).begin], 53.0F);
}

TEST_F(HierarchicalMember, RejectsInvalidChunks) {
    const auto reduce = FrameKind::reduce_chunk;
    EXPECT_EQ(reject_reason(frame(reduce, 0, 1)), "");
    EXPECT_THAT(reject_reason(frame(reduce, 1, 1)), HasSubstr("shares no chunk"));
    EXPECT_THAT(OneMember::reject_reason(ring[0], frame(reduce, 6, 1)), HasSubstr("another member's rank"));
    EXPECT_THAT(reject_reason(frame(reduce, 3, 1)), HasSubstr("shares no chunk"));
    EXPECT_THAT(reject_reason(frame(reduce, 0, 2)), HasSubstr("another member combines"));
    EXPECT_THAT(reject_reason(frame(reduce, 0, plan.chunks())), HasSubstr("does not exist"));
    EXPECT_THAT(reject_reason(frame(FrameKind::direct_chunk, 0, 1)), HasSubstr("another algorithm"));
    FrameHeader other = frame(reduce, 0, 1);
    other.index = 1;
    EXPECT_THAT(reject_reason(other), HasSubstr("another algorithm"));
    other = frame(reduce, 0, 1);
    other.bytes -= 4;
    EXPECT_THAT(reject_reason(other), HasSubstr("wrong length"));
    other = frame(reduce, 4, 1);
    other.bytes -= 4;
    EXPECT_THAT(reject_reason(other), HasSubstr("wrong length"));
}

TEST_F(HierarchicalMember, RejectsDuplicates) {
    deliver(frame(FrameKind::reduce_chunk, 0, 1), 1);
    EXPECT_THAT(reject_reason(frame(FrameKind::reduce_chunk, 0, 1)), HasSubstr("sent before"));
    deliver(frame(FrameKind::reduce_chunk, 4, 1), 1);
    EXPECT_THAT(reject_reason(frame(FrameKind::reduce_chunk, 4, 1)), HasSubstr("sent before"));
}

TEST_F(HierarchicalMember, RejectsChunksBeyondTheCredit) {
    const std::size_t window = plan.window(plan.max_chunk_elements() * 4), beyond = (window + 1) / 3 * 3 + 1;
    ASSERT_LT(beyond, plan.chunks()) << "the buffer of this test is too small";
    for (const std::size_t from : {0, 4}) {
        EXPECT_EQ(reject_reason(frame(FrameKind::reduce_chunk, from, beyond - 3)), "");
        EXPECT_THAT(reject_reason(frame(FrameKind::reduce_chunk, from, beyond)), HasSubstr("beyond its credit"));
    }
}

TEST_F(HierarchicalMember, RejectsInvalidFinalChunksAndCredits) {
    EXPECT_THAT(reject_reason(frame(FrameKind::gather_chunk, 0, 0)), HasSubstr("lacks this member's contribution"));
    EXPECT_THAT(reject_reason(frame(FrameKind::gather_chunk, 2, 0)), HasSubstr("another member distributes"));
    EXPECT_THAT(reject_reason(frame(FrameKind::gather_chunk, 0, 1)), HasSubstr("this member computes"));
    FrameHeader credit = frame(FrameKind::reduce_credit, 0, plan.chunks());
    EXPECT_EQ(reject_reason(credit), "");
    ++credit.aux;
    EXPECT_THAT(reject_reason(credit), HasSubstr("do not exist"));
    credit.aux = 1;
    credit.bytes = 1;
    EXPECT_THAT(reject_reason(credit), HasSubstr("payload"));
}

}  // namespace
}  // namespace pccl::peer
