// Schedules the sources of a link's bulk frames, the producers, in round-robin order. Only the I/O thread uses it.
//
// A lane (TCP connection) that can send asks the producers until one has a frame. With thousands of open operations, nearly all
// of them would answer each time that they have none. So when there are many producers, one that has no frame "dozes": it is not
// asked again until it is woken.
#pragma once

#include <cstddef>
#include <cstdint>
#include <list>
#include <map>
#include <set>
#include <unordered_map>
#include <utility>

namespace pccl::peer {

class Link;
struct OutFrame;

/// A Producer is a source of bulk data to send over a link, such as a collective operation or a state transfer.
class Producer {
public:
    virtual ~Producer() = default;
    /// Fills `frame` with the next frame to send. Returns false if there is none at present. The producer must then call
    /// Link::kick() when it has one.
    virtual bool produce(Link &link, OutFrame &frame) = 0;
    /// Returns true if the link may stop asking this producer, whose produce() has just returned false. The producer's owner must
    /// then call Producers::wake() before there is another frame.
    virtual bool falls_asleep() { return false; }
    /// Notifies the producer that compression has saved `bytes` bytes of the frame that produce() has just made.
    virtual void sent_smaller(std::size_t /*bytes*/) {}
    /// Returns the number of links, counted over all members, on which this operation sends through this site's uplink at once.
    virtual std::size_t links_on_uplink() const { return 1; }
    /// Returns true if the operation has too few bytes to be worth handing to worker threads (see WorkerChoice::kLargeCall).
    /// The result must not change.
    virtual bool brief() const { return false; }
    /// Returns true if the operation is so small that the overhead per frame dominates, and one TCP connection is enough. The
    /// result must not change.
    virtual bool is_small() const { return false; }
    /// Returns true if the operation is small and its caller blocks until it ends. The link then need not check that the caller's
    /// buffers are still mapped.
    virtual bool attended() const { return false; }
    /// Returns true if every member sends much data to all other members in this operation. The links of this peer then divide
    /// its uplink's rate among them (see uplink_shares.h). The result must not change.
    virtual bool spreads() const { return false; }
    /// Returns about how many bytes this producer has yet to produce for `link`. It is called only if spreads() is true.
    virtual std::uint64_t bytes_left(const Link & /*link*/) const { return 0; }
};

/// Holds the producers of one link, and asks them for frames in round-robin order.
class Producers {
public:
    /// With at most this many producers, all of them are asked for frames every time. Each can then use eager credit (the budget
    /// for sending before the receiver has posted the operation) as soon as another producer returns it.
    static constexpr std::size_t kAlwaysAsked = 16;

    bool empty() const { return places_.empty(); }
    /// Returns the largest Producer::links_on_uplink() among the producers, or 1 if there are none.
    std::size_t links_on_uplink() const {
        std::size_t most = 1;
        for (const auto &[links, producers] : sharing_)
            most = producers > 0 ? links : most;
        return most;
    }

    bool has_large() const { return small_ < places_.size(); }
    /// Returns true if no producer may use worker threads.
    bool are_all_brief() const { return brief_ == places_.size(); }
    bool spreads() const { return !spreading_.empty(); }
    std::uint64_t bytes_left(const Link &link) const {
        std::uint64_t bytes = 0;
        for (const Producer *producer : spreading_)
            bytes += producer->bytes_left(link);
        return bytes;
    }

    void add(Producer *producer) {
        if (places_.contains(producer)) return;
        const std::size_t links = producer->links_on_uplink();
        const bool is_small = producer->is_small();
        const bool is_brief = is_small || producer->brief();
        if (spare_place_) {
            spare_.front() = spare_place_.key() = producer;
            spare_place_.mapped() = {spare_.begin(), links, is_small, is_brief};
            awake_.splice(awake_.end(), spare_);
            places_.insert(std::exchange(spare_place_, {}));
        } else {
            places_[producer] = {awake_.insert(awake_.end(), producer), links, is_small, is_brief};
        }
        small_ += is_small;
        brief_ += is_brief;
        if (links > 1) ++sharing_[links];
        if (producer->spreads()) spreading_.insert(producer);
    }

    void remove(Producer *producer) {
        auto entry = places_.extract(producer);
        if (!entry) return;
        spreading_.erase(producer);
        const Place place = entry.mapped();
        spare_.clear();
        spare_.splice(spare_.end(), place.dozes ? dozing_ : awake_, place.at);
        spare_place_ = std::move(entry);
        small_ -= place.is_small;
        brief_ -= place.is_brief;
        if (place.links > 1) --sharing_[place.links];
        while (places_.size() <= kAlwaysAsked && !dozing_.empty())
            wake(dozing_.front());
    }

    void wake(Producer *producer) {
        const auto found = places_.find(producer);
        if (found == places_.end() || !found->second.dozes) return;
        found->second.dozes = false;
        awake_.splice(awake_.end(), dozing_, found->second.at);
    }

    /// Calls `ask` on the awake producers in round-robin order, and returns the first one for which it returns true, or null.
    /// `ask` may add and remove producers.
    template <class Ask> Producer *next(Ask ask) {
        for (std::size_t left = awake_.size(); left > 0 && !awake_.empty(); --left) {
            Producer *const producer = awake_.front();
            awake_.splice(awake_.end(), awake_, awake_.begin());
            if (ask(*producer)) return producer;
            if (places_.size() > kAlwaysAsked) doze(producer);
        }
        return nullptr;
    }

private:
    /// Holds a producer's position in `awake_` or `dozing_`, and its properties at the time when it was added.
    struct Place {
        std::list<Producer *>::iterator at;
        std::size_t links = 1;
        bool is_small = false;
        bool is_brief = false;
        bool dozes = false;
    };

    void doze(Producer *producer) {
        const auto found = places_.find(producer);
        if (found == places_.end() || found->second.dozes || !producer->falls_asleep()) return;
        found->second.dozes = true;
        dozing_.splice(dozing_.end(), awake_, found->second.at);
    }

    /// These producers are asked for frames, starting at the front.
    std::list<Producer *> awake_;
    /// These producers had no frame, and are skipped until wake() is called for them.
    std::list<Producer *> dozing_;
    /// Counts the producers for which Producer::is_small() is true.
    std::size_t small_ = 0;
    /// Counts the producers that are small, or for which Producer::brief() is true.
    std::size_t brief_ = 0;
    /// Holds the producers for which Producer::spreads() is true.
    std::set<const Producer *> spreading_;
    std::unordered_map<Producer *, Place> places_;
    /// Keeps the list node of the producer that was removed last. add() reuses it, which saves an allocation.
    std::list<Producer *> spare_;
    /// Keeps the map node of the producer that was removed last. add() reuses it, which saves an allocation.
    decltype(places_)::node_type spare_place_;
    /// Maps each value of Producer::links_on_uplink() above 1 to the number of producers that have this value.
    std::map<std::size_t, std::size_t> sharing_;
};

}  // namespace pccl::peer
