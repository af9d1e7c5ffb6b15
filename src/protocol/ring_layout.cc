// See ring_layout.h.
#include "protocol/ring_layout.h"

#include <algorithm>

namespace pccl::protocol {

std::set<LinkBook::Pair> links_in_use(const RingLayout &layout) {
    std::set<LinkBook::Pair> pairs;
    for (std::size_t i = 0; i < layout.ring.size(); ++i) {
        pairs.insert(std::minmax(layout.ring[i], layout.ring[(i + 1) % layout.ring.size()]));
        if (!layout.tree.empty()) pairs.insert(std::minmax(layout.ring[i], layout.ring[layout.tree[i]]));
    }
    return pairs;
}

}  // namespace pccl::protocol
