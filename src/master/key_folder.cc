// See master/key_folder.h.
#include "master/key_folder.h"

#include <algorithm>

#include "base/newer_format.h"
#include "tls/private_file.h"

namespace pccl::master {

namespace {

constexpr std::size_t kMaxAddressFile = 4096, kMaxFormatFile = 64;
constexpr int kKeyFolderFormat = 1;
constexpr const char *kFormatFile = "/format";

std::string path_in(const std::string &folder) { return folder + "/address"; }

}  // namespace

std::string key_folder_of(const std::string &journal) { return journal + ".keys"; }

Status check_key_folder(const std::string &folder) {
    const auto content = tls::read_private_file(folder + kFormatFile, kMaxFormatFile);
    if (!content) return content.error();
    return check_format_text("the key folder " + folder, content->value_or("1"), kKeyFolderFormat);
}

Status mark_key_folder(const std::string &folder) {
    const auto content = tls::read_private_file(folder + kFormatFile, kMaxFormatFile);
    if (!content) return content.error();
    return *content ? Status() : tls::write_private_file(folder + kFormatFile, std::to_string(kKeyFolderFormat) + "\n");
}

Status write_address(const std::string &folder, const std::vector<HostPort> &addresses) {
    std::string text;
    for (const HostPort &address : addresses)
        text += to_string(address) + "\n";
    return tls::write_private_file(path_in(folder), text);
}

Result<std::vector<HostPort>> read_address(const std::string &folder) {
    const auto content = tls::read_private_file(path_in(folder), kMaxAddressFile);
    if (!content) return content.error();
    if (!*content)
        return Error{pcclInvalidArgument, "no master has recorded its address in " + folder + ". Start it, or pass --address"};
    std::vector<HostPort> addresses;
    for (std::size_t begin = 0; begin < (*content)->size();) {
        const std::size_t end = std::min((*content)->find('\n', begin), (*content)->size());
        auto address = parse_host_port(std::string_view(**content).substr(begin, end - begin));
        if (!address)
            return Error{pcclInvalidArgument, path_in(folder) + " is damaged: " + address.error().what + ". Pass --address"};
        addresses.push_back(std::move(*address));
        begin = end + 1;
    }
    if (addresses.empty()) return Error{pcclInvalidArgument, path_in(folder) + " is empty. Pass --address"};
    return addresses;
}

}  // namespace pccl::master
