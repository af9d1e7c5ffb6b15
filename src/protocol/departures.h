// Why machines have left the run, and which ones an operator keeps out. Pure. The master's thread runs it.
//
// Invariant: a machine that is kept out stays in the list until an operator lets it in. Only those entries are in the journal.
#pragma once

#include <algorithm>
#include <array>
#include <string>
#include <vector>

#include "base/address.h"
#include "base/ids.h"
#include "base/time.h"

namespace pccl::protocol {

struct Departure {
    enum class Reason : std::uint8_t { left, finished, paused, drained, preempted, resting, removed, kept_out, lost };
    struct Words {
        const char *name, *text;
    };
    static constexpr auto kWords = std::to_array<Words>({{"left", "its program has left"},
                                                         {"finished", "has finished its training"},
                                                         {"paused", "paused by an operator"},
                                                         {"drained", "drained by an operator"},
                                                         {"preempted", "has left, because its machine goes away"},
                                                         {"resting", "has left, because its link slowed the run"},
                                                         {"removed", "removed by an operator"},
                                                         {"kept_out", "kept out by an operator"},
                                                         {"lost", "lost"}});

    PeerId peer;
    IpAddress machine;  ///< as Location::machine()
    std::string name;
    Reason reason = Reason::kept_out;
    Time at{};  ///< 0: before this master's start

    const Words &words() const { return kWords.at(static_cast<std::size_t>(reason)); }
    bool keeps_out() const { return reason == Reason::kept_out; }
};

class Departures {
public:
    static constexpr std::size_t kMostKeptOut = 1024, kMostOthers = 64;

    void add(Departure departure) {
        all_.push_back(std::move(departure));
        if (all_.size() - kept_out().size() > kMostOthers) all_.erase(std::ranges::find_if_not(all_, &Departure::keeps_out));
    }
    /// A peer of this machine and name has connected.
    void note_return(const IpAddress &machine, const std::string &name) {
        const auto is_same = [&](const Departure &one) { return !one.keeps_out() && one.machine == machine && one.name == name; };
        if (const auto found = std::ranges::find_if(all_, is_same); found != all_.end()) all_.erase(found);
    }
    /// NULL: no machine with this value of the field is kept out.
    template <class Value> const Departure *find_kept_out(Value Departure::*field, const Value &value) const {
        const auto found =
            std::ranges::find_if(all_, [&](const Departure &one) { return one.keeps_out() && one.*field == value; });
        return found == all_.end() ? nullptr : &*found;
    }
    void let_in(IpAddress machine) {
        std::erase_if(all_, [&](const Departure &one) { return one.keeps_out() && one.machine == machine; });
    }
    std::vector<Departure> kept_out() const {
        std::vector<Departure> some;
        std::ranges::copy_if(all_, std::back_inserter(some), &Departure::keeps_out);
        return some;
    }
    /// The oldest first.
    const std::vector<Departure> &all() const { return all_; }

private:
    std::vector<Departure> all_;
};

}  // namespace pccl::protocol
