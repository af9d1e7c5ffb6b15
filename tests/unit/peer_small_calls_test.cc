// The frames of a small operation between near members, on real links.
#include "fuzz/link_scene.h"

#include <gmock/gmock.h>

namespace pccl::fuzz {
namespace {

class SmallCall : public testing::Test {
protected:
    using Kinds = std::vector<FrameKind>;
    static constexpr PeerId kPartner{2};
    static constexpr OpId kCall{ViewNumber{5}, Tag{7}, 0};

    SmallCall() {
        scene.expect_link(kPartner);
        scene.greet(scene.connect(kPartner), 1, kPartner);
        scene.deliver(scene.remotes[0], SIZE_MAX);
        scene.engine.start_epoch({kCall.epoch, {kSelf, kPartner}, 0, true, {}, {}}, kSelf);
        sent();
    }
    void post(op::Collective collective, PeerId root = {}) {
        request.spec.count = input.size();
        request.spec.type = op::Type::f32;
        request.spec.collective = collective;
        request.spec.root = root;
        request.own_part = {0, root == kSelf ? input.size() : 0};
        request.set_buffers(input.data(), output.data());
        scene.engine.start(kCall, request);
    }
    Kinds sent() {
        scene.receive(scene.remotes[0]);
        Kinds kinds;
        for (std::string payload; scene.next_frame(scene.remotes[0], last, payload);)
            kinds.push_back(last.kind);
        return kinds;
    }
    void arrive(FrameKind kind, const op::OperationSpec &spec, std::uint32_t aux = 0) {
        const FrameHeader header{.kind = kind, .epoch = 5, .tag = 7, .aux = aux, .offset = peer::hash_of(spec)};
        const wire::Bytes bytes = kind == FrameKind::op_done ? wire::Bytes() : peer::encode(spec);
        LinkScene::send(scene.remotes[0], header, {reinterpret_cast<const char *>(bytes.data()), bytes.size()});
        scene.deliver(scene.remotes[0], SIZE_MAX);
    }
    op::OperationSpec longer() const {
        op::OperationSpec spec = request.spec;
        ++spec.count;
        return spec;
    }

    std::vector<float> input = std::vector<float>(100), output = input;
    ReduceRequest request;
    FrameHeader last;
    LinkScene scene;
};

TEST_F(SmallCall, OpeningIsSentOnlyOnRequest) {
    post(op::Collective::all_reduce);
    EXPECT_EQ(sent(), Kinds{FrameKind::reduce_chunk});
    arrive(FrameKind::op_open, request.spec, 1);
    EXPECT_EQ(sent(), Kinds{FrameKind::op_open});
    EXPECT_EQ(last.aux, 0U);
}

TEST_F(SmallCall, AnotherHashRequestsTheOpeningOnce) {
    post(op::Collective::all_reduce);
    sent();
    arrive(FrameKind::reduce_chunk, longer());
    arrive(FrameKind::reduce_chunk, longer());
    EXPECT_EQ(sent(), Kinds{FrameKind::op_open});
    EXPECT_EQ(last.aux, 1U);
    arrive(FrameKind::op_open, longer());
    EXPECT_EQ(scene.broken, std::vector{kCall});
}

TEST_F(SmallCall, MemberAnswersTheRootWithDataAndDone) {
    post(op::Collective::reduce, kPartner);
    EXPECT_TRUE(scene.finished.empty());
    arrive(FrameKind::op_open, request.spec);
    EXPECT_EQ(scene.finished, std::vector{kCall});
    EXPECT_EQ(sent(), Kinds{});
    scene.engine.send_done({kCall, {kPartner}});
    EXPECT_EQ(sent(), (Kinds{FrameKind::op_done, FrameKind::reduce_chunk}));
}

TEST_F(SmallCall, SilentRootGetsTheOpeningAtTheNextTick) {
    post(op::Collective::broadcast, kPartner);
    EXPECT_EQ(sent(), Kinds{});
    scene.engine.tick({});
    EXPECT_EQ(sent(), Kinds{FrameKind::op_open});
}

TEST_F(SmallCall, DoneReplacesTheOpeningOnlyWithAnEqualHash) {
    post(op::Collective::broadcast, kSelf);
    sent();
    arrive(FrameKind::op_done, longer());
    EXPECT_EQ(sent(), Kinds{FrameKind::op_open}) << "an empty part of a gather has no other frame";
    EXPECT_TRUE(scene.finished.empty());
    arrive(FrameKind::op_done, request.spec);
    EXPECT_EQ(scene.finished, std::vector{kCall});
}

}  // namespace
}  // namespace pccl::fuzz
