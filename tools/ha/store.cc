// See store.h.
#include "ha/store.h"

#include <string_view>

#include "ha/etcd.h"

namespace pccl::tools {
namespace {

template <class Client, auto parse> Result<StoreMaker> client_of(const std::string &text, const StoreAccess &access) {
    auto address = parse(text, access);
    if (!address) return address.error();
    return StoreMaker([address = *address] { return std::make_unique<Client>(address); });
}

struct Kind {
    std::string_view scheme;
    Result<StoreMaker> (*open)(const std::string &address, const StoreAccess &access);
};
constexpr Kind kKinds[] = {
    {"etcd://", client_of<Etcd, parse_etcd_address>},
    {"etcds://", client_of<Etcd, parse_etcd_address>},
};

}  // namespace

Result<StoreMaker> store_at(const std::string &address, const StoreAccess &access) {
    for (const Kind &kind : kKinds) {
        if (address.starts_with(kind.scheme)) return kind.open(address, access);
    }
    return Error{pcclInvalidArgument,
                 "this is not the address of a store. Write etcd://host:2379,host:2379/run, or etcds:// for TLS"};
}

}  // namespace pccl::tools
