// The operations of one peer: assigns frames to operations, stores frames that arrive before their operation is posted, and
// compares the specifications of the members. I/O thread only.
#pragma once

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "collective/algorithm.h"
#include "collective/routes.h"
#include "peer/link/link_table.h"
#include "peer/ops/operation.h"
#include "peer/ops/shard.h"
#include "protocol/peer.h"

namespace pccl::peer {

class EngineHost {
public:
    virtual ~EngineHost() = default;
    virtual void op_finished(const OpId &op) = 0;
    /// Done has arrived for an operation that is posted here. `all`: as in protocol::SendDone.
    virtual void done_received(PeerId from, const OpId &op, bool all) = 0;
    /// `own`: the cause is a mistake of this peer's program, and no other member is involved.
    virtual void op_broken(const OpId &op, pcclResult_t code, const std::string &why, bool own) = 0;
};

class Engine final : public FrameConsumer {
public:
    Engine(EngineHost &host, LinkTable &links) : host_(host), links_(links) {}

    void start_epoch(const protocol::StartEpoch &epoch, PeerId self);
    /// The membership has ended. Frames wait for the next view, which can have any number if it is from another master.
    void end_epoch() { epoch_ = {}; }
    /// The members of this epoch whose site is not that of this peer.
    std::set<PeerId> at_other_sites() const;
    /// Operations that start after this have their shards in this order.
    void set_order(std::vector<PeerId> order) {
        order_ = std::move(order);
        recent_.clear();
    }
    /// In the error about calls that differ.
    void use_terms_of_pytorch() { uses_terms_of_pytorch_ = true; }
    void start(const OpId &id, ReduceRequest &request);
    void send_done(const protocol::SendDone &done);
    /// Ends an operation. Its buffers are not accessed afterwards.
    void end(const protocol::EndOp &end);
    /// Returns what is final in each of these operations, and ends those in `carry.ops`: their buffers are not accessed before
    /// they continue in the next epoch.
    std::vector<wire::CarriedOp> carry(const protocol::CarryOps &carry);

    /// All operations below `drop.floor` have ended, except those with a tag in `drop.keep`. With these tags, the operations
    /// below the previous floor have ended.
    void drop_tags(const protocol::DropTags &drop);

    /// Returns null if the operation is not in flight.
    Operation *find(const OpId &id) {
        const auto found = ops_.find(id);
        return found == ops_.end() ? nullptr : found->second.get();
    }

    /// Forgets all operations. No buffer is accessed afterwards. The links no longer exist.
    void clear(const Error &why) override;

    /// True if an operation is in flight and its partners are near, so that its next frame arrives before a thread could sleep
    /// and wake up.
    bool should_spin() const { return spins_ && !ops_.empty(); }
    bool has_operations() const { return !ops_.empty(); }
    /// True if the partners of the last operation are near.
    bool near() const { return near_; }

    std::vector<wire::FrameKind> kinds() const override;
    Intake prepare_receive(Link &link, const wire::FrameHeader &header) override;
    bool receive(Link &link, const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;

    /// The other side received the frame with this header damaged. If the memory that it was sent from is unchanged, it is sent
    /// again. Otherwise the program changed its buffer, and the operation fails.
    void send_again(Link &link, const wire::FrameHeader &sent) override;
    /// Sends an opening that is still kept back, and continues with what devices have done, in case one of their notices was
    /// lost.
    void tick(Time now) override;

    /// In a large group, an exchange begins with each partner when their link is up.
    void link_up(Link &link) override;
    /// The master can make no link to this member. Exchanges with it fail.
    void link_refused(PeerId other, const std::string &why);

    /// The program has freed the receive buffer that this frame writes to.
    void unwritable(Link &link, const wire::FrameHeader &header) override;

private:
    /// Frames of an operation that is not posted here yet.
    struct Early {
        struct Chunk {
            std::shared_ptr<Link> link;
            wire::FrameHeader header;
            Buffer payload;
            std::size_t saved;  ///< bytes that compression saved
        };
        std::vector<Chunk> chunks;
        std::map<PeerId, op::OperationSpec> openings;
        std::map<PeerId, bool> done;  ///< members that have sent Done, with its `all`
    };

    /// All that follows from a specification, the view and the order of shards. A call like an earlier one finds it ready.
    struct Prepared {
        op::OperationSpec spec;
        std::optional<Shard> shard;                        ///< this member's, if the caller counts on certain members
        std::shared_ptr<const collective::Routes> routes;  ///< It is null if the algorithm is the ring.
        bool makes_links = false;
    };
    /// Valid until the next call.
    const Prepared &prepared(const ReduceRequest &request);
    collective::Routes make_routes(const op::OperationSpec &spec, op::Algorithm algorithm, bool is_grid) const;
    /// Whether the operation can have partners to which this member has no link yet.
    bool requests_links(const Operation &op) const;

    enum class Known { running, ended, early };
    Known known(const OpId &id) const;
    void replay_early_frames(Operation &op);
    static void release_early(const Early &early, LinkTable &links);
    Intake intake_early(Link &link, const wire::FrameHeader &header);
    bool receive_chunk(Link &link, const wire::FrameHeader &header, std::byte *payload, const Buffer &keep, std::size_t saved,
                       const PackedPtr &packed);
    void receive_opening(Link &link, const wire::FrameHeader &header, const std::byte *payload);
    void compare(Operation &op, PeerId other, const op::OperationSpec &theirs);
    std::string overlap(const ReduceRequest &request) const;
    bool has_other_members(const ReduceRequest &request);
    void open(Operation &op, std::vector<PeerId> partners);
    enum class Answer : std::uint8_t { none, wanted };
    static void announce(const Operation &op, Link &link, Answer answer = Answer::none);
    static bool has_equal_spec(Operation &op, Link &link, const wire::FrameHeader &chunk);
    bool keeps_opening(const Operation &op) const { return kept_opening_ && kept_opening_->first == op.id(); }
    static std::string described(const OpId &id, const op::OperationSpec &spec);
    bool is_only_operation(const Operation &op) const;
    void announce_kept();
    std::unique_ptr<Operation> make_operation(const OpId &id, ReduceRequest &request, std::uint64_t spec_hash);
    std::string exchange_conflict(const ReduceRequest &request, pcclResult_t &code) const;
    std::unique_ptr<Operation> make_repair(const OpId &id, ReduceRequest &request, std::uint64_t spec_hash,
                                           const std::vector<op::FinalRanges> &held);
    const wire::RepairedOp *repaired(const OpId &id, const ReduceRequest &request) const;
    std::string repair_mismatch(const OpId &id, const ReduceRequest &request) const;
    void request_links();
    void receive_done(Link &link, const wire::FrameHeader &header);
    static void note_repair(ReduceRequest &request);
    void spoil(Operation &op, const char *buffer, const char *what);
    void detach(Operation &op);
    void stir(Operation &op);
    void forget(Operation &op);
    void report_if_finished(Operation &op);
    void worker_advanced(Operation &op);
    void device_advanced(const OpId &id, const Status &status);
    template <class F> void for_each_link(const std::vector<PeerId> &peers, F &&f) {
        for (const PeerId peer : peers) {
            if (Link *link = links_.up(peer)) f(*link);
        }
    }

    EngineHost &host_;
    LinkTable &links_;
    BufferPool pool_;
    ViewNumber epoch_;
    PeerId self_;
    std::vector<PeerId> ring_;
    std::vector<PeerId> order_;  ///< of the members' shards; see collective::places_in()
    std::size_t rank_ = 0;
    bool full_mesh_ = false;
    collective::Path path_;
    collective::Sites sites_;
    collective::Hosts hosts_;
    collective::Tree tree_;
    std::vector<Prepared> recent_;
    bool near_ = false;                         ///< the partners of the operation started last are near
    bool spins_ = false;                        ///< and it is no large exchange, in which no member waits for an answer
    std::map<Tag, wire::RepairedOp> repaired_;  ///< operations that the first operations of this epoch continue
    std::map<OpId, std::unique_ptr<Operation>> ops_;
    BuffersInUse buffers_;          ///< of `ops_`
    Operation *stirred_ = nullptr;  ///< the one that does not doze
    std::set<OpId> on_devices_;
    std::map<OpId, Early> early_;
    /// The opening of an operation that other members may not need, and its receivers.
    std::optional<std::pair<OpId, std::vector<PeerId>>> kept_opening_;
    Time next_request_;  ///< of links that exchanges lack
    bool uses_terms_of_pytorch_ = false;
    bool credit_lost_ = false;  ///< an operation of this epoch has failed, so eager credit of its frames does not return
    std::unordered_map<Tag, std::uint32_t> begun_;  ///< one past the last operation started with a tag in this epoch
    std::uint32_t floor_ = 0;                       ///< the same number for tags that are not in `begun_`
};

}  // namespace pccl::peer
