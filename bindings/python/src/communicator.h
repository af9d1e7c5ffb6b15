// pcclComm_t for Python: blocking calls release the GIL, and buffers that the library uses are kept alive.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include <pccl/exchange.h>

#include "peer/memory/range_set.h"
#include "runtime.h"
#include "view.h"

namespace pccl_python {

/// Any number becomes a value of a C enumeration; the library refuses unknown values.
template <class E> E enumerator(int value) { return static_cast<E>(value); }

/// The description of a reduce, without its buffers. Values are those of the C enumerations; the library checks them.
struct ReduceSpec {
    int op = 0;
    std::uint64_t tag = 0;
    int distribution_hint = 0;
    int quantized_datatype = 0, quantization = 0;
    std::uint32_t quantization_block = 0;
    int quantization_scale = 0;
    bool error_feedback = false;
    int algorithm = 0;
    int on_peer_loss = 0;
    bool check_finite = false;
    int reduce_on = 0;
    std::uintptr_t stream = 0;
    bool stream_ordered = false;
    double error_feedback_decay = 1;

    pcclReduceDescriptor_t descriptor(std::size_t count, pcclDataType_t datatype) const;
    pcclReduceOptions_t options() const;
};

/// The description of a sparse all-reduce, without its buffers.
struct SparseSpec {
    std::uint64_t tag = 0;
    std::uint32_t keep = 0;
    int values = 0, merge = 0, on_peer_loss = 0;

    pcclReduceOptions_t options() const;
    pcclSparseDescriptor_t descriptor(std::size_t count) const;
    static pcclSparseInput_t input(const View *values, const View *positions, const View *residual);
};
void bind_sparse(nb::module_ &module);

/// An operation that was launched. It lives until its handle is dropped and the library no longer uses its buffers.
class Operation {
public:
    /// `send` and `recv` are Views, or None for a part without elements.
    Operation(nb::object send, nb::object recv, std::uint64_t tag);

    std::uint64_t tag() const { return tag_; }

private:
    friend class Communicator;
    enum class State { inflight, awaited, ended };

    void end(pcclResult_t result, const std::string &why);

    const std::uint64_t tag_;
    nb::object send_, recv_, residual_;  ///< until it has ended
    pccl::peer::BuffersInUse::Buffers buffers_;
    State state_ = State::inflight;
    pcclResult_t result_ = pcclSuccess;
    std::string why_;
    pcclReduceReport_t report_;
};

/// A message that was posted. It lives until its handle is dropped and the library no longer reads its data.
class Post {
public:
    /// `data` is a View.
    explicit Post(nb::object data) : data_(std::move(data)) {}

private:
    friend class Communicator;

    void end(pcclResult_t result, std::string why);

    nb::object data_;  ///< until the outcome is known
    pcclPostOp_t handle_{};
    bool awaited_ = false, ended_ = false;
    pcclResult_t result_ = pcclSuccess;
    std::string why_;
};

class Communicator final : public Resource {
public:
    explicit Communicator(const pcclCommConfig_t &config);
    ~Communicator() override;

    /// The library's handle. A trainer that uses it depends on this resource.
    pcclComm_t *handle() const { return comm_; }

    void connect(std::optional<double> timeout);
    void update_topology(std::optional<double> timeout);
    bool are_peers_pending(std::optional<double> timeout);
    void optimize_topology(std::optional<double> timeout);
    int get_attribute(int attribute) const;
    void abort() const;
    /// As pccl::api::open_wait.
    nb::capsule open_wait(const std::string &what) const;
    void publish(const std::string &name, double value) const;
    void disconnect();
    bool leave_requested() const;
    void write_trace(const std::string &path);
    /// `display`: called as display(phase, done, total, in_bytes) while a call waits, with "" at its end. None: nothing.
    void set_progress(nb::object display) { display_ = std::move(display); }
    void show_progress(bool ended) override;
    void drop_error_feedback(std::uint64_t tag) const;

    nb::tuple all_reduce(const View &send, const View &recv, const ReduceSpec &spec, std::size_t count,
                         std::optional<double> timeout);
    /// Returns (first, elements, membership, world_size, rank).
    nb::tuple shard(std::size_t count) const;
    /// `whole` is the number of elements of the whole buffer. The view of the part is NULL if the shard has no elements.
    nb::tuple reduce_scatter(const View &send, const View *recv, const ReduceSpec &spec, std::size_t whole,
                             const nb::tuple &shard, std::optional<double> timeout);
    nb::tuple all_gather(const View *send, const View &recv, const ReduceSpec &spec, std::size_t whole, const nb::tuple &shard,
                         std::optional<double> timeout);
    std::shared_ptr<Operation> all_reduce_async(const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                                                std::size_t count);
    /// The part is a View, or None if the shard has no elements.
    std::shared_ptr<Operation> reduce_scatter_async(const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                                                    std::size_t whole, const nb::tuple &shard);
    std::shared_ptr<Operation> all_gather_async(const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                                                std::size_t whole, const nb::tuple &shard);
    /// `root` is a peer id of 16 bytes. `recv` of a reduce is a View at the root, and NULL or None elsewhere.
    nb::tuple broadcast(const View &tensor, const ReduceSpec &spec, const nb::bytes &root, std::optional<double> timeout);
    nb::tuple reduce(const View &send, const View *recv, const ReduceSpec &spec, const nb::bytes &root,
                     std::optional<double> timeout);
    std::shared_ptr<Operation> broadcast_async(const nb::object &tensor, const ReduceSpec &spec, const nb::bytes &root);
    std::shared_ptr<Operation> reduce_async(const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                                            const nb::bytes &root);
    /// A gather, scatter or all-to-all. `root`: 16 bytes, or None for an all-to-all. `sends` and `receives` list parts: (peer id,
    /// first element, elements). Those of the root's buffer are used at the root, and the other list is then empty.
    nb::tuple exchange(const std::string &kind, const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                       std::size_t count, const nb::object &root, const nb::list &sends, const nb::list &receives,
                       std::optional<double> timeout);
    std::shared_ptr<Operation> exchange_async(const std::string &kind, const nb::object &send, const nb::object &recv,
                                              const ReduceSpec &spec, std::size_t count, const nb::object &root,
                                              const nb::list &sends, const nb::list &receives);
    /// A sparse all-reduce. `values`, `positions` and `residual` are Views or None.
    nb::tuple sparse_all_reduce(const SparseSpec &spec, const nb::object &values, const nb::object &positions,
                                const nb::object &residual, const View &recv, std::optional<double> timeout);
    std::shared_ptr<Operation> sparse_all_reduce_async(const SparseSpec &spec, const nb::object &values,
                                                       const nb::object &positions, const nb::object &residual,
                                                       const nb::object &recv);
    void barrier(std::uint64_t tag, std::optional<double> timeout);
    /// Returns (result, error text, report). A second call returns the same.
    nb::tuple wait(const std::shared_ptr<Operation> &operation, std::optional<double> timeout);
    nb::tuple all_reduce_multiple_with_retry(const nb::list &operations, int max_in_flight, std::optional<double> timeout);
    /// `tensors`: (name, View, allow_content_inequality). Returns (revision, tx_bytes, rx_bytes).
    nb::tuple synchronize(std::uint64_t revision, const nb::list &tensors, int strategy, std::optional<double> timeout);
    /// pccl::train::hand_over(). `holding` is a list of the lineage, its founding, the former id, the step and the membership,
    /// and is updated. `hooks` has the functions of HandoverHooks; that of the tensors returns a list as for synchronize().
    void hand_over(nb::list holding, std::uint64_t rank, const nb::tuple &hooks);
    void connect_and_fetch(const nb::list &tensors, std::optional<double> timeout);
    /// `tensors`: as for synchronize(), or None.
    void offer(const nb::object &tensors);

    // Messages and graphs. A peer id is 16 bytes.
    nb::bytes peer_id() const;
    nb::list members() const;
    nb::list neighbours() const;
    void set_neighbour_graph(int kind, std::uint32_t degree, std::uint64_t seed);
    void set_mailbox(std::uint64_t max_bytes, std::uint32_t max_messages) const;
    /// `matched`: for recv(), not for receive().
    std::shared_ptr<Post> post(const nb::bytes &to, const nb::object &data, std::uint64_t tag, bool matched,
                               std::optional<double> timeout);
    /// Returns (result, error text), or None if the outcome is not known within the timeout. A second call returns the same.
    nb::object await_post(const std::shared_ptr<Post> &post, std::optional<double> timeout);
    /// Returns (sender, data, tag, sequence), or None if no message arrives within the timeout.
    nb::object receive(std::uint64_t tag, std::optional<double> timeout);
    /// As receive(), for a matched message. `from`: 16 bytes, or None for any peer.
    nb::object recv(const nb::object &from, std::uint64_t tag, std::optional<double> timeout);

private:
    /// A call that has succeeded, and has raised the exception of a signal handler.
    struct HiddenSuccess {
        const char *function;
        std::shared_ptr<Operation> operation;  ///< another wait for it reveals the outcome; null for a blocking call
    };
    std::optional<HiddenSuccess> hidden_success_;
    /// A message whose call has raised the exception of a signal handler. The next such call returns it.
    struct Interrupted {
        std::string_view function;
        std::uint64_t tag;
        nb::object message;
    };
    std::deque<Interrupted> interrupted_;
    void forget_interruptions();
    nb::object display_;
    nb::object offered_;  ///< the tensors that the library reads for newcomers
    const char *kind() const override { return "communicator"; }
    nb::object self() override { return nb::find(*this); }
    void interrupt_calls() override;
    void release() override;
    void released() override;

    void note_hidden_success(Outcome &outcome, const char *function, std::shared_ptr<Operation> operation);
    /// As check_usable(), before a call that all members make. Leaves the run after a hidden success.
    void check_in_step(const char *function);
    template <class F> void agreed(const char *function, Deadline deadline, F call);
    template <class F> void exclusive(const char *function, std::optional<double> timeout, F call);
    template <class F>
    nb::tuple collective(const char *function, const ReduceSpec &spec, std::size_t count, pcclDataType_t datatype,
                         std::optional<double> timeout, F call);
    template <class F>
    std::shared_ptr<Operation> launch(const char *function, const nb::object &send, const nb::object &recv,
                                      const ReduceSpec &spec, std::size_t count, bool in_place, F call);
    void await_front(std::uint64_t tag, Deadline deadline);
    void await_elsewhere(const Operation &operation, Deadline deadline);
    void drain_dropped(Deadline deadline);

    Outcome await_once(Post &post, std::uint32_t limit);
    template <class F> nb::object take(const char *function, const nb::object &from, std::uint64_t tag, F receive);
    void drain_dropped_posts();

    pcclComm_t *comm_ = nullptr;
    /// Operations that were not awaited, by tag and in order of launch. The library requires that they are awaited in this order.
    std::map<std::uint64_t, std::deque<std::shared_ptr<Operation>>> inflight_;
    pccl::peer::BuffersInUse buffers_;  ///< of `inflight_`
    /// Messages whose outcome is not known.
    std::map<std::uint64_t, std::shared_ptr<Post>> posts_;  ///< by the number in their handles
    std::size_t posts_after_drain_ = 0;
};

/// The peer id with these 16 bytes. Raises ValueError for another length.
pcclPeerId_t peer_id_of(const nb::bytes &name);

void bind_communicator(nb::module_ &module);
void bind_exchange(nb::module_ &module, nb::class_<Communicator> &communicator);

}  // namespace pccl_python
