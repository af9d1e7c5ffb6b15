// The notes with which a simulated newcomer catches up. They travel over the modelled links, and each peer sends its answers at a
// limited rate.
#pragma once

#include <deque>
#include <functional>
#include <map>

#include "sim/data_plane.h"
#include "sim/trainers/simulation.h"
#include "train/catch_up/catch_up_notes.h"
#include "train/simd/bytes.h"
#include "wire/fetch_calls.h"

namespace pccl::sim {

class SimulatedFetch final : public wire::FetchCalls {
public:
    SimulatedFetch(TrainerSimulation::Process &process, std::size_t large_state_bytes, double bytes_per_s)
        : large_bytes(large_state_bytes), simulation_(process.simulation_), process_(process), bytes_per_s_(bytes_per_s) {}

    void hold_admission(bool holds, std::uint64_t done, std::uint64_t total) override {
        set_open(answers_, total != 0);
        if (process_.dead()) return;
        if (!holds && total != 0 && on_current) {
            const auto tell = [this, total] {
                simulation_.cluster_.step(process_.node_, protocol::HoldAdmission{{false, total, total}});
            };
            return simulation_.cluster_.at_node(process_.node_, std::exchange(on_current, {})(), tell);
        }
        // At once, because the input must precede a Connect that this thread makes next.
        simulation_.cluster_.step(process_.node_, protocol::HoldAdmission{{holds, done, total}});
    }
    void fall_behind(std::uint64_t bytes_per_s, std::uint64_t needed_per_s) override {
        set_open(answers_, false);
        if (process_.dead()) return;
        simulation_.cluster_.step(process_.node_, protocol::HoldAdmission{{false, 0, 0, true, bytes_per_s, needed_per_s}});
    }
    void rest() override {
        set_open(answers_, true);
        if (!process_.dead()) simulation_.cluster_.step(process_.node_, protocol::HoldAdmission{{.holds = true, .rests = true}});
    }
    std::uint64_t arrived_bytes() override { return arrived_; }
    std::map<PeerId, std::uint32_t> linked() override {
        std::erase_if(linked_, [&](const auto &entry) { return !simulation_.cluster_.data().up(process_.node_, entry.first); });
        return linked_;
    }
    void ask(PeerId to, std::vector<std::byte> content) override {
        const Duration time = process_.uplink().send(simulation_.now(), content.size());
        if (time == Duration(0)) return send(to, &SimulatedFetch::asks_, content);
        simulation_.cluster_.at_node(process_.node_, time, [this, to, content] { send(to, &SimulatedFetch::asks_, content); });
    }
    bool next_answer(std::uint32_t timeout_ms, wire::FetchNote &out) override { return take(answers_, timeout_ms, out); }
    void serve(wire::ServerKind, bool serves) override { set_open(asks_, serves); }
    bool next_ask(wire::ServerKind, std::uint32_t timeout_ms, wire::FetchNote &out) override {
        return take(asks_, timeout_ms, out);
    }
    void answer(PeerId to, std::vector<std::byte> content) override {
        const Time now = simulation_.now();
        train::CatchUpAnswer head;
        std::span<const std::byte> rest(content);
        const bool is_large = train::take(rest, head) && head.piece != train::kNoPiece && rest.size() > 8;
        if (is_large) served_bytes += rest.size();
        if (is_large)
            idle_at_ = std::max(idle_at_, now) +
                       Duration(static_cast<Duration::rep>(1e6 * static_cast<double>(content.size()) / bytes_per_s_));
        if (is_large) idle_at_ = std::max(idle_at_, now + process_.uplink().send(now, content.size()));
        simulation_.cluster_.at_node(process_.node_, is_large ? idle_at_ - now : Duration(0),
                                     [this, to, content] { send(to, &SimulatedFetch::answers_, content); });
    }

    void on_link_up(PeerId other) { linked_[other] = ++links_; }

    /// Sends no piece for this time.
    void stall(Duration time) { idle_at_ = simulation_.now() + time; }

    const std::size_t large_bytes;
    std::size_t served_bytes = 0;
    /// Called when the newcomer is current for the first time. Returns the time until the master learns of it.
    std::function<Duration()> on_current;

private:
    struct Inbox {
        bool open = false;
        std::deque<wire::FetchNote> notes;
        TrainerSimulation::Thread *waiting = nullptr;
    };

    void set_open(Inbox &inbox, bool open) {
        if (std::exchange(inbox.open, open) == open) return;
        inbox.notes.clear();
        if (inbox.waiting) simulation_.wake(process_, *inbox.waiting);
    }

    void send(PeerId to, Inbox SimulatedFetch::*which, const std::vector<std::byte> &content) {
        if (process_.dead() || !simulation_.cluster_.data().up(process_.node_, to)) return;
        wire::FetchNote note{process_.id(), std::make_shared<std::byte[]>(content.size()), content.size()};
        std::ranges::copy(content, note.data.get());
        SimulatedFetch &receiver = *simulation_.processes_.at(simulation_.cluster_.owner(to)->index)->fetch;
        simulation_.cluster_.data().send(process_.node_, to, [&receiver, which, note] { receiver.receive(which, note); });
    }

    void receive(Inbox SimulatedFetch::*which, const wire::FetchNote &note) {
        Inbox &inbox = this->*which;
        arrived_ += note.size;
        if (inbox.open) inbox.notes.push_back(note);
        if (inbox.open && inbox.waiting) simulation_.wake(process_, *inbox.waiting);
        const bool is_member = process_.node_.peer->view() != ViewNumber{};
        if (!inbox.open && which == &SimulatedFetch::asks_)
            answer(note.from, std::vector<std::byte>(is_member ? 0 : wire::kNoMemberAnswerBytes));
    }

    bool take(Inbox &inbox, std::uint32_t timeout_ms, wire::FetchNote &out) {
        if (process_.dead()) {  // another thread of the process has to end first
            simulation_.pause();
            return false;
        }
        const Time end = simulation_.now() + std::chrono::milliseconds(timeout_ms);
        inbox.waiting = simulation_.turn_;
        if (inbox.notes.empty() && timeout_ms != 0) simulation_.wake(process_, *inbox.waiting, end - simulation_.now());
        simulation_.await([&] { return !inbox.open || !inbox.notes.empty() || process_.dead() || simulation_.now() >= end; });
        inbox.waiting = nullptr;
        if (inbox.notes.empty()) return false;
        out = inbox.notes.front();
        inbox.notes.pop_front();
        return true;
    }

    TrainerSimulation &simulation_;
    TrainerSimulation::Process &process_;
    const double bytes_per_s_;
    Time idle_at_;
    std::uint64_t arrived_ = 0;
    Inbox asks_, answers_;
    std::map<PeerId, std::uint32_t> linked_;
    std::uint32_t links_ = 0;
};

}  // namespace pccl::sim
