// The sources of a link's bulk frames, which take turns. I/O thread only.
//
// A lane that can send asks the producers until one has a frame. With thousands of open operations nearly all would answer that
// they have none, at every turn. So among many producers, one that has no frame dozes until it is woken.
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

/// A source of bulk data to send over one link.
class Producer {
public:
    virtual ~Producer() = default;
    /// Makes the next frame. False: there is none at present; call Link::kick() when there is.
    virtual bool produce(Link &link, OutFrame &frame) = 0;
    /// produce() has returned false. True: its owner will call Producers::wake() before it has another frame.
    virtual bool falls_asleep() { return false; }
    /// The link has compressed the frame that produce() just made, and saved this many bytes.
    virtual void sent_smaller(std::size_t /*bytes*/) {}
    /// The number of links, of any members, over which the operation sends through the uplink of this site at the same time.
    virtual std::size_t links_on_uplink() const { return 1; }
    /// True if its call is too short for workers.
    virtual bool brief() const { return false; }
    /// True if its frames cost more than their bytes, so that one lane is enough. Constant.
    virtual bool is_small() const { return false; }
    /// True if the program waits in a small call, so that its buffers need no check.
    virtual bool attended() const { return false; }
    /// True if it sends much to all members, as all of them do (uplink_shares.h). Constant.
    virtual bool spreads() const { return false; }
    /// If so, about how many bytes it has not produced for this link yet.
    virtual std::uint64_t bytes_left(const Link & /*link*/) const { return 0; }
};

class Producers {
public:
    /// Up to this many are always asked, so that each can use eager credit as soon as another returns it.
    static constexpr std::size_t kAlwaysAsked = 16;

    bool empty() const { return places_.empty(); }
    /// The largest Producer::links_on_uplink().
    std::size_t links_on_uplink() const {
        std::size_t most = 1;
        for (const auto &[links, producers] : sharing_)
            most = producers > 0 ? links : most;
        return most;
    }

    bool has_small() const { return small_ > 0; }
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
        if (spare_place_) {
            spare_.front() = spare_place_.key() = producer;
            spare_place_.mapped() = {spare_.begin(), links, is_small};
            awake_.splice(awake_.end(), spare_);
            places_.insert(std::exchange(spare_place_, {}));
        } else {
            places_[producer] = {awake_.insert(awake_.end(), producer), links, is_small};
        }
        small_ += is_small;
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

    /// Returns the first producer in turn for which `ask` is true, or null. `ask` may add and remove producers.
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
    struct Place {
        std::list<Producer *>::iterator at;
        std::size_t links = 1;
        bool is_small = false;
        bool dozes = false;
    };

    void doze(Producer *producer) {
        const auto found = places_.find(producer);
        if (found == places_.end() || found->second.dozes || !producer->falls_asleep()) return;
        found->second.dozes = true;
        dozing_.splice(dozing_.end(), awake_, found->second.at);
    }

    std::list<Producer *> awake_, dozing_;
    std::size_t small_ = 0;  ///< The number of producers that are small.
    std::set<const Producer *> spreading_;
    std::unordered_map<Producer *, Place> places_;
    // The nodes of the producer that was removed last. The next one takes them.
    std::list<Producer *> spare_;
    decltype(places_)::node_type spare_place_;
    std::map<std::size_t, std::size_t> sharing_;  ///< the number of producers with each links_on_uplink() above 1
};

}  // namespace pccl::peer
