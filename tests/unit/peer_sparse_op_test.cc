// One member of a sparse all-reduce: the frames that it rejects, content that is invalid, and the results of its own pieces.
#include "peer/ops/sparse_op.h"

#include <cstring>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "peer/ops/sparse_input.h"
#include "unit/peer_operation.h"

namespace pccl::peer {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using wire::FrameHeader;
using wire::FrameKind;

/// Rank 1 of three, in a sum of five chunks as float32. Member r sends r + 1 at elements 10 r and 4096.
class SparseMember : public testing::Test, protected OneMember {
protected:
    static constexpr std::size_t kCount = 5 * op::kSparseChunk;
    const std::vector<PeerId> ring{PeerId{10}, PeerId{11}, PeerId{12}};
    std::vector<float> recv = std::vector<float>(kCount, 77.0F);

    void SetUp() override { begin(true); }

    void begin(bool full_mesh) {
        op.reset();
        describe(op::Collective::sparse_all_reduce, kCount);
        request.recv = {recv.data(), kCount * sizeof(float)};
        request.sparse = input(1);
        op = std::make_unique<SparseOp>(OpId{}, request, 7, ring, 1, full_mesh, pool, links);
    }

    static std::shared_ptr<const SparseInput> input(std::size_t rank) {
        std::vector<float> x(kCount);
        x[10 * rank] = x[op::kSparseChunk] = static_cast<float>(rank + 1);
        return std::make_shared<SparseInput>(op::SparseValues::float32, SparseBuffers{x.data()}, kCount, 64);
    }

    /// Two chunks make a piece, so rank 1 owns the second of three.
    static std::vector<std::byte> entries(std::size_t from, std::size_t piece) {
        const auto whole = input(from);
        const auto packed = whole->packed(2 * piece, piece < 2 ? 2 : 1);
        return {packed.begin(), packed.end()};
    }
    static FrameHeader frame(FrameKind kind, std::size_t from, std::size_t piece, std::size_t bytes) {
        FrameHeader header;
        header.kind = kind;
        header.hop = static_cast<std::uint16_t>(from);
        header.index = static_cast<std::uint32_t>(piece % 3);
        header.aux = static_cast<std::uint32_t>(piece / 3);
        header.bytes = static_cast<std::uint32_t>(bytes);
        return header;
    }
    std::string reject_reason(const FrameHeader &header) const { return OneMember::reject_reason(ring[header.hop % 3], header); }
    void deliver(const FrameHeader &header, const std::vector<std::byte> &payload, PeerId from) {
        ASSERT_EQ(OneMember::reject_reason(from, header), "");
        const Intake take = op->prepare_receive(header);
        std::memcpy(take.into, payload.data(), payload.size());
        op->receive({header, take.into, take.keep, nullptr});
    }
    void contribute(std::size_t from, const std::vector<std::byte> &payload) {
        deliver(frame(FrameKind::reduce_chunk, from, 1, payload.size()), payload, ring[from]);
    }
    void finish(std::size_t rank, const std::vector<std::byte> &payload) {
        deliver(frame(FrameKind::gather_chunk, rank, rank, payload.size()), payload, ring[rank]);
    }
};

TEST_F(SparseMember, MergesItsPieceAndTakesTheResultsOfOthers) {
    EXPECT_THAT(op->waits_for(), ElementsAre(PeerId{10}, PeerId{12}));
    contribute(2, entries(2, 1));
    EXPECT_EQ(recv[8192], 77.0F);
    contribute(0, entries(0, 1));
    EXPECT_EQ(recv[8192], 0.0F);
    EXPECT_FALSE(op->finished());
    finish(0, entries(0, 0));
    EXPECT_THAT(op->waits_for(), ElementsAre(PeerId{12}));
    finish(2, entries(2, 2));
    EXPECT_TRUE(op->finished());
    EXPECT_TRUE(op->waits_for().empty());
    EXPECT_EQ(recv[0], 1.0F);
    EXPECT_EQ(std::count(recv.begin(), recv.end(), 0.0F), static_cast<std::ptrdiff_t>(kCount - 2));
}

TEST_F(SparseMember, RejectsInvalidFrames) {
    const auto entries_to = [](std::size_t from, std::size_t piece) { return frame(FrameKind::reduce_chunk, from, piece, 8); };
    EXPECT_EQ(reject_reason(entries_to(0, 1)), "");
    EXPECT_THAT(OneMember::reject_reason(ring[2], entries_to(0, 1)), HasSubstr("another member's rank"));
    EXPECT_THAT(reject_reason(entries_to(1, 1)), HasSubstr("another member's rank"));
    EXPECT_THAT(reject_reason(entries_to(3, 1)), HasSubstr("another member's rank"));
    EXPECT_THAT(reject_reason(entries_to(0, 2)), HasSubstr("for another member"));
    EXPECT_THAT(reject_reason(entries_to(0, 4)), HasSubstr("does not exist"));
    FrameHeader far = entries_to(0, 1);
    far.index = 3;
    EXPECT_THAT(reject_reason(far), HasSubstr("does not exist"));
    FrameHeader long_one = entries_to(0, 1);
    long_one.bytes = 2 * kernel::kMostSparseBytes + 1;
    EXPECT_THAT(reject_reason(long_one), HasSubstr("too long"));
    FrameHeader other = entries_to(0, 1);
    other.kind = FrameKind::direct_chunk;
    EXPECT_THAT(reject_reason(other), HasSubstr("another collective"));
    EXPECT_THAT(reject_reason(frame(FrameKind::gather_chunk, 0, 2, 8)), HasSubstr("does not own"));
    contribute(0, entries(0, 1));
    EXPECT_THAT(reject_reason(entries_to(0, 1)), HasSubstr("sent before"));
    finish(0, entries(0, 0));
    EXPECT_THAT(reject_reason(frame(FrameKind::gather_chunk, 0, 0, 8)), HasSubstr("sent before"));
}

TEST_F(SparseMember, NamesTheSenderOfInvalidEntries) {
    contribute(0, entries(0, 1));
    EXPECT_EQ(op->broken, "");
    contribute(2, std::vector<std::byte>(20, std::byte{0xff}));
    EXPECT_EQ(op->broken, "peer 12 sent entries that are not well-formed");
    EXPECT_FALSE(op->finished());
}

TEST_F(SparseMember, NamesTheSenderOfAnInvalidResult) {
    finish(0, std::vector<std::byte>(3, std::byte{1}));
    EXPECT_EQ(op->broken, "peer 10 sent a result that is not well-formed");
}

/// Without a link between all members, every frame comes from the predecessor.
TEST_F(SparseMember, TakesAllFramesFromItsPredecessorInARing) {
    begin(false);
    const auto of_2 = entries(2, 1), of_0 = entries(0, 1), result = entries(2, 2);
    EXPECT_THAT(OneMember::reject_reason(ring[2], frame(FrameKind::reduce_chunk, 2, 1, of_2.size())),
                HasSubstr("another member"));
    deliver(frame(FrameKind::reduce_chunk, 2, 1, of_2.size()), of_2, ring[0]);
    deliver(frame(FrameKind::reduce_chunk, 0, 1, of_0.size()), of_0, ring[0]);
    EXPECT_EQ(recv[8192], 0.0F);
    deliver(frame(FrameKind::reduce_chunk, 0, 2, 8), std::vector<std::byte>(8), ring[0]);  // to pass on
    deliver(frame(FrameKind::gather_chunk, 2, 2, result.size()), result, ring[0]);
    EXPECT_EQ(op->broken, "");
    EXPECT_THAT(op->waits_for(), ElementsAre(PeerId{10}));
}

}  // namespace
}  // namespace pccl::peer
