// See train/core/shared_tensors.h.
#include "train/core/shared_tensors.h"

#include "base/arguments.h"

namespace pccl::train {

Status SharedTensors::add(const pcclTensorInfo_t *tensors, std::size_t count) {
    if (!tensors && count != 0) return invalid("tensors is NULL");
    const char *const fewer = ". Share fewer; in Python, `share_buffers` and `share_frozen` leave tensors out";
    if (count > kMaxShared - shared_.size()) {
        return invalid(std::to_string(shared_.size() + count) + " tensors would be shared, and the limit is " +
                       std::to_string(kMaxShared) + fewer);
    }
    for (std::size_t i = 0; i < count; ++i) {
        const std::string which = "tensors[" + std::to_string(i) + "]";
        if (!tensors[i].name || !*tensors[i].name) return invalid(which + " has no name");
        const std::string name = tensors[i].name;
        if (name.starts_with("pccl.")) return invalid(which + ": names that begin with pccl. are reserved for the trainer");
        if (shared_names_.contains(name)) return invalid((which + ": '").append(name).append("' is shared already"));
        if (!tensors[i].data || tensors[i].count == 0) return invalid((which + " ('").append(name).append("') has no data"));
        const std::size_t bytes = shared_name_bytes_ + name.size() + wire::kOfferBytesPerTensor;
        if (bytes > kMaxSharedNameBytes) {
            return invalid("the names of the shared tensors, and " + std::to_string(wire::kOfferBytesPerTensor) +
                           " bytes for each, exceed the limit of " + std::to_string(kMaxSharedNameBytes) + " bytes" + fewer);
        }
        shared_name_bytes_ = bytes;
        const char *const kept = shared_names_.emplace(name, shared_.size()).first->first.c_str();
        shared_.emplace_back(tensors[i]).name = kept;
    }
    return {};
}

void SharedTensors::prepare() const {
    if (hooks_.prepare_tensors && participation_.waits()) hooks_.prepare_tensors();
}

void SharedTensors::remove(const std::vector<std::string> &names) {
    for (const std::string &name : names) {
        shared_[shared_names_.extract(name).mapped()].name = nullptr;
        shared_name_bytes_ -= name.size() + wire::kOfferBytesPerTensor;
    }
    std::erase_if(shared_, [](const pcclTensorInfo_t &shared) { return !shared.name; });
    for (std::size_t i = 0; i < shared_.size(); ++i)
        shared_names_.at(shared_[i].name) = i;
}

pcclTensorInfo_t *SharedTensors::find(const std::string &name) {
    const auto found = shared_names_.find(name);
    return found != shared_names_.end() ? &shared_[found->second] : nullptr;
}

}  // namespace pccl::train
