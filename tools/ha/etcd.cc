// See etcd.h.
#include "ha/etcd.h"

#include <httplib.h>
#include <openssl/evp.h>

#include "base/address.h"

namespace pccl::tools {
namespace {

using nlohmann::json;

constexpr time_t kLongest_s = 1;  ///< to connect, and to answer
constexpr std::uint16_t kEtcdPort = 2379;
constexpr int kOk = 200, kUnauthorized = 401, kBadRequest = 400;

std::string to_base64(const std::string &text) {
    std::string out(4 * ((text.size() + 2) / 3) + 1, '\0');
    const int length = EVP_EncodeBlock(reinterpret_cast<unsigned char *>(out.data()),
                                       reinterpret_cast<const unsigned char *>(text.data()), static_cast<int>(text.size()));
    out.resize(static_cast<std::size_t>(length));
    return out;
}

std::string from_base64(const std::string &text) {
    std::string out(3 * (text.size() / 4) + 1, '\0');
    const int length = EVP_DecodeBlock(reinterpret_cast<unsigned char *>(out.data()),
                                       reinterpret_cast<const unsigned char *>(text.data()), static_cast<int>(text.size()));
    const std::size_t padding = text.ends_with("==") ? 2 : text.ends_with('=') ? 1 : 0;
    out.resize(length < 0 ? 0 : static_cast<std::size_t>(length) - padding);
    return out;
}

/// etcd writes 64-bit numbers as text, and leaves out zeros.
std::int64_t number(const json &object, const char *name) {
    const auto found = object.find(name);
    if (found == object.end()) return 0;
    return found->is_string() ? std::stoll(found->get<std::string>()) : found->get<std::int64_t>();
}

}  // namespace

Result<EtcdAddress> parse_etcd_address(const std::string &text) {
    const Error wrong{pcclInvalidArgument,
                      "'" + text + "' is not an address of etcd. Write etcd://host:2379,host:2379/run, or etcds:// for TLS"};
    const bool tls = text.starts_with("etcds://");
    if (!tls && !text.starts_with("etcd://")) return wrong;
    std::string rest = text.substr(text.find("//") + 2);
    EtcdAddress address;
    if (const auto at = rest.rfind('@'); at != std::string::npos) {
        const auto colon = rest.find(':');
        if (colon == std::string::npos || colon > at) return wrong;
        address.user = rest.substr(0, colon);
        address.password = rest.substr(colon + 1, at - colon - 1);
        rest.erase(0, at + 1);
    }
    const auto slash = rest.find('/');
    if (slash == std::string::npos || slash + 1 == rest.size()) return wrong;
    address.run = "pccl/" + rest.substr(slash + 1) + "/";
    rest.resize(slash);
    for (const auto &[entry, endpoint] : parse_host_ports(rest, kEtcdPort)) {
        if (!endpoint || endpoint->host.empty()) return wrong;
        address.endpoints.push_back((tls ? "https://" : "http://") + to_string(*endpoint));
    }
    return address;
}

json Etcd::ask(const std::string &path, const json &body) {
    std::string why;
    for (std::size_t tries = 0; tries < address_.endpoints.size(); ++tries, ++next_) {
        const std::string &endpoint = address_.endpoints[next_ % address_.endpoints.size()];
        httplib::Client client(endpoint);
        client.set_connection_timeout(kLongest_s);
        client.set_read_timeout(kLongest_s);
        client.set_write_timeout(kLongest_s);
        for (const bool again : {false, true}) {
            const httplib::Headers headers = token_.empty() ? httplib::Headers() : httplib::Headers{{"Authorization", token_}};
            const auto answer = client.Post(path, headers, body.dump(), "application/json");
            if (answer && answer->status == kOk) {
                json read = json::parse(answer->body, nullptr, false);
                if (!read.is_discarded()) return read;
            }
            why = endpoint + ": " + (answer ? answer->body.substr(0, 200) : httplib::to_string(answer.error()));
            const bool refused = answer && (answer->status == kUnauthorized || answer->status == kBadRequest);
            if (again || !refused || address_.user.empty() || path == "/v3/auth/authenticate") break;
            token_.clear();
            token_ = ask("/v3/auth/authenticate", {{"name", address_.user}, {"password", address_.password}}).value("token", "");
        }
    }
    throw NoAnswer("etcd does not answer: " + why);
}

std::string Etcd::path_of(const std::string &key) const { return to_base64(address_.run + key); }

std::int64_t Etcd::grant_lease(std::chrono::seconds lifetime) {
    return number(ask("/v3/lease/grant", {{"TTL", lifetime.count()}}), "ID");
}

bool Etcd::renew_lease(std::int64_t lease) {
    const json answer = ask("/v3/lease/keepalive", {{"ID", std::to_string(lease)}});
    return answer.contains("result") && number(answer.at("result"), "TTL") > 0;
}

void Etcd::revoke_lease(std::int64_t lease) { (void)ask("/v3/lease/revoke", {{"ID", std::to_string(lease)}}); }

std::optional<std::int64_t> Etcd::create(const std::string &key, const std::string &value, std::int64_t lease) {
    const std::string path = path_of(key);
    const json answer =
        ask("/v3/kv/txn",
            {{"compare", {{{"key", path}, {"target", "CREATE"}, {"result", "EQUAL"}, {"create_revision", "0"}}}},
             {"success", {{{"requestPut", {{"key", path}, {"value", to_base64(value)}, {"lease", std::to_string(lease)}}}}}}});
    if (!answer.value("succeeded", false)) return std::nullopt;
    return number(answer.at("header"), "revision");
}

json Etcd::range(const std::string &key, const std::string &end) {
    json request{{"key", to_base64(address_.run + key)}};
    if (!end.empty()) request["range_end"] = to_base64(address_.run + end);
    return ask("/v3/kv/range", request).value("kvs", json::array());
}

std::optional<std::string> Etcd::read(const std::string &key) {
    const json found = range(key, "");
    return found.empty() ? std::nullopt : std::optional(from_base64(found.front().value("value", "")));
}

std::map<std::string, std::string> Etcd::read_all(const std::string &prefix) {
    std::string end = prefix;
    ++end.back();  // the first text after all that begin with the prefix
    std::map<std::string, std::string> all;
    for (const json &entry : range(prefix, end))
        all[from_base64(entry.at("key")).substr(address_.run.size())] = from_base64(entry.value("value", ""));
    return all;
}

bool Etcd::write(const std::string &key, const std::string &value, const std::string &owned, std::int64_t revision) {
    const json answer = ask(
        "/v3/kv/txn",
        {{"compare",
          {{{"key", path_of(owned)}, {"target", "CREATE"}, {"result", "EQUAL"}, {"create_revision", std::to_string(revision)}}}},
         {"success", {{{"requestPut", {{"key", path_of(key)}, {"value", to_base64(value)}}}}}}});
    return answer.value("succeeded", false);
}

}  // namespace pccl::tools
