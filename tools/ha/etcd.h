// A client of etcd's JSON gateway (etcd 3.4 and newer). Each call tries the endpoints in turn, and keeps the
// connection to the one that answers.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include <nlohmann/json.hpp>

#include "ha/store.h"

namespace httplib {
class Client;
}

namespace pccl::tools {

struct EtcdAddress {
    std::vector<std::string> endpoints;  ///< "http://host:2379"
    std::string user, password;          ///< "": etcd asks for none
    std::string run;                     ///< the prefix of all keys
    StoreAccess access;
};
/// "etcd://[user:password@]host:2379,host:2379/run", or "etcds://" for TLS. No error contains a part of the text.
Result<EtcdAddress> parse_etcd_address(const std::string &text, const StoreAccess &access = {});

class Etcd final : public Store {
public:
    explicit Etcd(EtcdAddress address);
    ~Etcd() override;

    std::int64_t grant_lease(std::chrono::seconds lifetime) override;
    bool renew_lease(std::int64_t lease) override;
    void revoke_lease(std::int64_t lease) override;
    std::optional<std::int64_t> create(const std::string &key, const std::string &value, std::int64_t lease) override;
    std::optional<std::string> read(const std::string &key) override;
    std::map<std::string, std::string> read_all(const std::string &prefix) override;
    bool write(const std::string &key, const std::string &value, const std::string &owned, std::int64_t revision) override;
    void erase(const std::string &begin, const std::string &end) override;
    std::int64_t compact(std::int64_t revision) override;
    std::int64_t revision() const override { return seen_; }
    StoreSpace space() override;

private:
    void open_client(const std::string &endpoint);
    std::optional<StoreSpace> space_in_metrics();
    bool has_other_keys(std::int64_t revision);
    nlohmann::json post(const std::string &endpoint, const std::string &path, const nlohmann::json &body);
    nlohmann::json ask_one(const std::string &endpoint, const std::string &path, const nlohmann::json &body);
    nlohmann::json ask(const std::string &path, const nlohmann::json &body);
    nlohmann::json range(const std::string &key, const std::string &end);
    std::string path_of(const std::string &key) const;

    EtcdAddress address_;
    std::size_t next_ = 0;                     ///< the endpoint that answered last
    std::unique_ptr<httplib::Client> client_;  ///< of that endpoint
    std::optional<std::string> token_;         ///< nullopt: not logged in
    std::int64_t seen_ = 0;                    ///< the latest revision in an answer
    bool is_shared_ = false;                   ///< a key of another program has been seen
};

}  // namespace pccl::tools
