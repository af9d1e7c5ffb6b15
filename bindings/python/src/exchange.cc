// Messages between peers, and graphs of neighbours: the calls of <pccl/exchange.h>.
#include <nanobind/stl/optional.h>
#include <nanobind/stl/shared_ptr.h>
#include <nanobind/stl/string.h>

#include <algorithm>
#include <cmath>
#include <cstring>

#include <pccl/extend.h>

#include "communicator.h"

namespace pccl_python {

namespace {

using Clock = std::chrono::steady_clock;

/// Converts a deadline to a timeout in milliseconds. The library ends these calls by their timeout, because an abort would also
/// end other calls.
std::uint32_t limit_until(Deadline deadline) {
    if (!deadline) return PCCL_FOREVER;
    const double left = std::chrono::duration<double, std::milli>(*deadline - Clock::now()).count();
    return static_cast<std::uint32_t>(std::clamp(std::ceil(left), 0.0, double{PCCL_FOREVER - 1}));
}

nb::bytes name_of(const pcclPeerId_t &rank) { return nb::bytes(&rank, sizeof rank); }

/// Returns the peers that a C function lists. Their number can grow between two calls of it.
template <class F> nb::list names(const char *function, F list) {
    std::vector<pcclPeerId_t> ranks;
    std::size_t count = 0;
    do {
        ranks.resize(count);
        check(list(ranks.data(), ranks.size(), &count), function);
    } while (count > ranks.size());
    nb::list all;
    for (std::size_t i = 0; i < count; ++i)
        all.append(name_of(ranks[i]));
    return all;
}

nb::object bytearray(std::size_t bytes) {
    PyObject *made = PyByteArray_FromStringAndSize(nullptr, static_cast<Py_ssize_t>(bytes));
    if (!made) throw nb::python_error();
    return nb::steal(made);
}

}  // namespace

void Post::end(pcclResult_t result, std::string why) {
    ended_ = true;
    result_ = result;
    why_ = std::move(why);
    data_.reset();
}

pcclPeerId_t peer_id_of(const nb::bytes &name) {
    pcclPeerId_t id{};
    if (name.size() != sizeof id) throw nb::value_error("invalid argument: the id of a peer has 16 bytes. Pass a uuid.UUID");
    std::memcpy(&id, name.c_str(), sizeof id);
    return id;
}

nb::bytes Communicator::peer_id() const {
    check_usable("pcclGetPeerId");
    pcclPeerId_t rank{};
    check(pcclGetPeerId(comm_, &rank), "pcclGetPeerId");
    return name_of(rank);
}

nb::list Communicator::members() const {
    check_usable("pcclGetMembers");
    return names("pcclGetMembers", [&](auto *ranks, std::size_t capacity, std::size_t *count) {
        return pcclGetMembers(comm_, ranks, capacity, count, nullptr);
    });
}

nb::list Communicator::neighbours() const {
    check_usable("pcclGetNeighbours");
    return names("pcclGetNeighbours", [&](auto *ranks, std::size_t capacity, std::size_t *count) {
        return pcclGetNeighbours(comm_, ranks, capacity, count, nullptr);
    });
}

void Communicator::set_neighbour_graph(int kind, std::uint32_t degree, std::uint64_t seed) {
    const pcclGraphOptions_t options{static_cast<pcclGraphKind_t>(kind), degree, seed};
    blocking(*this, "pcclSetNeighbourGraph", {}, [&] {
        return pcclSetNeighbourGraph(comm_, &options);
    }).check("pcclSetNeighbourGraph");
}

void Communicator::set_mailbox(std::uint64_t max_bytes, std::uint32_t max_messages) const {
    check_usable("pcclSetMailbox");
    check(pcclSetMailbox(comm_, max_bytes, max_messages), "pcclSetMailbox");
}

std::shared_ptr<Post> Communicator::post(const nb::bytes &to, const nb::object &data, std::uint64_t tag, bool matched,
                                         std::optional<double> timeout) {
    const char *const name = matched ? "pcclSendAsync" : "pcclPost";
    check_usable(name);
    drain_dropped_posts();
    const auto rank = peer_id_of(to);
    const auto &view = nb::cast<const View &>(data);
    auto post = std::make_shared<Post>(data);
    const auto start = [&] {
        if (const auto result = view.await_producer(); result != pcclSuccess) return result;
        const auto call = matched ? &pcclSendAsync : &pcclPost;
        return call(comm_, &rank, tag, view.data(), view.bytes(), limit_until(deadline_after(timeout)), &post->handle_);
    };
    if (view.on_device())  // the call waits for a copy to the host
        blocking(*this, name, {}, start).check(name);
    else
        check(start(), name);
    posts_[post->handle_.number] = post;
    return post;
}

Outcome Communicator::await_once(Post &post, std::uint32_t limit) {
    post.awaited_ = true;
    auto outcome = blocking(*this, "pcclAwaitPost", {}, [&] { return pcclAwaitPost(&post.handle_, limit); });
    post.awaited_ = false;
    if (outcome.result != pcclTimeout && !post.ended_) {  // otherwise the communicator was closed during the wait
        post.end(outcome.result, outcome.why);
        posts_.erase(post.handle_.number);
    }
    return outcome;
}

/// Forgets the posts whose handles were dropped and whose outcomes are known.
void Communicator::drain_dropped_posts() {
    constexpr std::size_t kFew = 64;
    posts_after_drain_ = std::min(posts_after_drain_, posts_.size());
    if (posts_.size() > kFew && posts_.size() < 2 * posts_after_drain_) return;  // each post would look at all others
    std::vector<std::shared_ptr<Post>> ended;  // freeing their data can run any code of the program
    std::erase_if(posts_, [&](const auto &entry) {
        const std::shared_ptr<Post> &post = entry.second;
        if (post.use_count() > 1 || pcclCollectPost(&post->handle_, 0) == pcclTimeout) return false;
        ended.push_back(post);
        return true;
    });
    posts_after_drain_ = posts_.size();
}

nb::object Communicator::await_post(const std::shared_ptr<Post> &post, std::optional<double> timeout) {
    const Deadline deadline = deadline_after(timeout);
    while (!post->ended_) {
        check_usable("pcclAwaitPost");
        if (!post->awaited_) {
            const Outcome outcome = await_once(*post, limit_until(deadline));
            if (outcome.raised) throw nb::python_error();
            if (outcome.result == pcclTimeout) return nb::none();
            continue;
        }
        wait_briefly();  // another thread awaits it
        if (!post->ended_ && deadline && Clock::now() >= *deadline) return nb::none();
    }
    return nb::make_tuple(static_cast<int>(post->result_), post->why_);
}

/// Calls `receive(buffer, room, info)` with a buffer that grows to the size of the message.
template <class F> nb::object Communicator::take(const char *name, const nb::object &from, std::uint64_t tag, F receive) {
    const auto kept = std::ranges::find_if(interrupted_, [&](const Interrupted &one) {
        return one.function == name && one.tag == tag && (from.is_none() || from.equal(one.message[0]));
    });
    if (kept != interrupted_.end()) {
        nb::object message = kept->message;
        interrupted_.erase(kept);
        return message;
    }
    pcclMessageInfo_t info{};
    std::size_t room = 0;
    for (;;) {
        const nb::object data = bytearray(room);
        const Outcome outcome = blocking(
            *this, name, {}, [&] { return receive(room == 0 ? nullptr : PyByteArray_AsString(data.ptr()), room, &info); });
        if (!outcome.raised && outcome.result == pcclTimeout) return nb::none();
        if (outcome.result != pcclSuccess) {
            outcome.check(name, outcome.result != pcclInvalidArgument || info.bytes <= room);
            room = info.bytes;
            continue;
        }
        nb::object message;
        {
            const nb::error_scope aside;  // a signal handler can have raised
            if (info.bytes != room && PyByteArray_Resize(data.ptr(), static_cast<Py_ssize_t>(info.bytes)) != 0)
                throw nb::python_error();
            message = nb::make_tuple(name_of(info.from), data, info.tag, info.sequence);
        }
        if (!outcome.raised && PyErr_CheckSignals() == 0) return message;
        if (!closed()) interrupted_.push_back({name, tag, std::move(message)});
        throw nb::python_error();
    }
}

nb::object Communicator::receive(std::uint64_t tag, std::optional<double> timeout) {
    return take("pcclReceive", nb::none(), tag,
                [&, deadline = deadline_after(timeout)](void *buffer, std::size_t room, pcclMessageInfo_t *info) {
                    return pcclReceive(comm_, tag, buffer, room, limit_until(deadline), info);
                });
}

nb::object Communicator::recv(const nb::object &from, std::uint64_t tag, std::optional<double> timeout) {
    const pcclPeerId_t sender = from.is_none() ? pcclPeerId_t{} : peer_id_of(nb::cast<nb::bytes>(from));
    const pcclPeerId_t *const only = from.is_none() ? nullptr : &sender;
    return take("pcclRecv", from, tag,
                [&, deadline = deadline_after(timeout)](void *buffer, std::size_t room, pcclMessageInfo_t *info) {
                    return pcclRecv(comm_, only, tag, buffer, room, limit_until(deadline), info);
                });
}

namespace {

/// The package has no public form of this call. A test of the library uses it.
void set_member_order(const Communicator &self, const nb::list &members) {
    self.check_usable("pcclSetMemberOrder");
    std::vector<pcclPeerId_t> ids;
    for (const nb::handle member : members)
        ids.push_back(peer_id_of(nb::cast<nb::bytes>(member)));
    check(pcclSetMemberOrder(self.handle(), ids.data(), ids.size()), "pcclSetMemberOrder");
}

}  // namespace

void bind_exchange(nb::module_ &module, nb::class_<Communicator> &communicator) {
    nb::class_<Post>(module, "Post");
    const auto timeout = nb::arg("timeout").none() = nb::none();
    communicator.def("peer_id", &Communicator::peer_id)
        .def("members", &Communicator::members)
        .def("set_member_order", &set_member_order, nb::arg("members"))
        .def("neighbours", &Communicator::neighbours)
        .def("set_neighbour_graph", &Communicator::set_neighbour_graph, nb::arg("kind"), nb::arg("degree"), nb::arg("seed"))
        .def("set_mailbox", &Communicator::set_mailbox, nb::arg("max_bytes"), nb::arg("max_messages"))
        .def("post", &Communicator::post, nb::arg("to"), nb::arg("data"), nb::arg("tag"), nb::arg("matched"), timeout)
        .def("await_post", &Communicator::await_post, nb::arg("post"), timeout)
        .def("receive", &Communicator::receive, nb::arg("tag"), timeout)
        .def("recv", &Communicator::recv, nb::arg("from_").none(), nb::arg("tag"), timeout);
}

}  // namespace pccl_python
