// See tls/join_string.h.
#include "tls/join_string.h"

#include <algorithm>
#include <cctype>

#include <pccl/ports.h>

#include "tls/private_file.h"

namespace pccl::tls {

namespace {

constexpr std::string_view kScheme = "pccl://", kVersion = "K1", kWhiteSpace = " \t\r\n\f\v";

Error invalid(const std::string &why) { return {pcclInvalidArgument, "invalid join string: " + why}; }

std::string_view trimmed(std::string_view text) {
    const std::size_t begin = std::min(text.find_first_not_of(kWhiteSpace), text.size());
    const std::size_t end = text.find_last_not_of(kWhiteSpace) + 1;
    return begin < end ? text.substr(begin, end - begin) : std::string_view();
}

/// A part of a damaged string may hold the hash or the secret. Both are longer than the names of most hosts.
bool may_hold_a_secret(std::string_view text) {
    std::size_t run = 0;
    for (const char c : text) {
        const bool word = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '-' || c == '_';
        run = word ? run + 1 : 0;
        if (run >= kTokenSecretLength) return true;
    }
    return text.find("K1.") != std::string_view::npos;
}

Result<std::vector<HostPort>> parse_addresses(std::string_view text, bool quotable) {
    std::vector<HostPort> addresses;
    for (auto &[part, address] : parse_host_ports(text, CCOIP_PROTOCOL_PORT_MASTER)) {
        const std::string which = "address " + std::to_string(addresses.size() + 1);
        if (!address || address->host.empty()) {
            if (!quotable || may_hold_a_secret(part)) return invalid(which + " is not valid. Write pccl://host:port/...");
            return invalid(address ? which + " has no host. Write pccl://host:port/..." : address.error().what);
        }
        addresses.push_back(std::move(*address));
        if (addresses.size() > kMaxJoinAddresses)
            return invalid("it has more than " + std::to_string(kMaxJoinAddresses) + " addresses");
    }
    return addresses;
}

/// "K1.<hash>.<secret>"
Status parse_key(std::string_view text, JoinString &out) {
    if (text.empty()) return invalid("nothing follows the slash after the address. Copy the whole string");
    std::vector<std::string_view> parts;
    for (std::size_t begin = 0; begin <= text.size();) {
        const std::size_t end = std::min(text.find('.', begin), text.size());
        parts.push_back(text.substr(begin, end - begin));
        begin = end + 1;
    }
    if (parts[0] != kVersion) {
        const bool version = parts[0].size() >= 2 && parts[0].size() <= 4 && parts[0][0] == 'K' &&
                             std::all_of(parts[0].begin() + 1, parts[0].end(), [](char c) { return c >= '0' && c <= '9'; });
        if (version)
            return invalid("a newer version made it (" + std::string(parts[0]) +
                           "), and this one reads K1. Update PCCL on this machine");
        return invalid("the text after the slash does not begin with K1. Copy the whole string");
    }
    if (parts.size() != 3)
        return invalid("it has " + std::to_string(parts.size()) + " parts after the slash instead of 3. Copy the whole string");
    const auto length = [](std::string_view part, std::size_t wanted) {
        return std::to_string(part.size()) + " characters instead of " + std::to_string(wanted) + ". Copy the whole string";
    };
    if (parts[1].size() != kKeyHashLength) return invalid("its hash has " + length(parts[1], kKeyHashLength));
    if (parts[2].size() != kTokenSecretLength) return invalid("its secret has " + length(parts[2], kTokenSecretLength));
    out.authority = parse_key_hash(parts[1]);
    if (!out.authority) return invalid("its hash has a character that no hash has. Copy it again");
    if (!is_token_secret(parts[2])) return invalid("its secret has a character that no secret has. Copy it again");
    out.token = parts[2];
    return {};
}

std::string address_part(const JoinString &join) {
    std::string text(kScheme);
    for (const HostPort &address : join.addresses) {
        if (&address != join.addresses.data()) text += ',';
        text += to_string(address);
    }
    return text;
}

}  // namespace

std::string without_wrapping(std::string_view text) {
    // The last ones: a byte-order mark, a space of no width, a space without a break, and the quotes of word processors.
    constexpr std::string_view kAround[] = {"\"",     "'",      "`",      ";",      "\uFEFF", "\u200B",
                                            "\u00A0", "\u2018", "\u2019", "\u201C", "\u201D"};
    constexpr std::string_view kBefore[] = {"export ", "set ", "$env:", "PCCL_MASTER=", "PCCL_MASTER =", "PCCL_MASTER: "};
    for (std::size_t before = 0; before != text.size();) {
        before = text.size();
        text = trimmed(text);
        for (const std::string_view part : kAround) {
            if (text.starts_with(part)) text.remove_prefix(part.size());
            if (text.ends_with(part)) text.remove_suffix(part.size());
        }
        for (const std::string_view part : kBefore) {
            if (text.starts_with(part)) text.remove_prefix(part.size());
        }
    }
    return std::string(text);
}

bool is_join_string(std::string_view pasted) {
    const std::string bare = without_wrapping(pasted);
    const std::string_view text = bare;
    if (text.starts_with(kScheme)) return true;
    const auto is_upper = [](unsigned char c) { return std::isupper(c) != 0; };
    const auto is_lower = [](unsigned char c) { return std::islower(c) != 0; };
    if (is_token_secret(text) && std::ranges::count_if(text, is_upper) > 2 && std::ranges::any_of(text, is_lower)) return true;
    const std::size_t key = text.find("K1.");
    if (key != std::string_view::npos && parse_key_hash(text.substr(key + 3, kKeyHashLength))) return true;
    return may_hold_a_secret(text) && !parse_addresses(text, false);
}

Result<JoinString> parse_join_string(std::string_view pasted) {
    const std::string bare = without_wrapping(pasted);
    std::string_view text = bare;
    if (text.size() > kMaxJoinString) return invalid("it is longer than " + std::to_string(kMaxJoinString) + " characters");
    if (!text.starts_with(kScheme))
        return invalid("it does not begin with pccl://. Copy the whole string that pccl-master prints");
    text.remove_prefix(kScheme.size());
    const std::size_t slash = text.find('/');
    const bool has_key = slash != std::string_view::npos;
    const std::string_view hosts = text.substr(0, slash);
    if (hosts.find("K1.") != std::string_view::npos)
        return invalid("there is no slash between the address and K1. Copy it again");
    JoinString out;
    auto addresses = parse_addresses(hosts, has_key);
    if (!addresses) return addresses.error();
    out.addresses = std::move(*addresses);
    if (has_key) {
        if (const Status parsed = parse_key(text.substr(slash + 1), out); !parsed) return parsed.error();
    }
    return out;
}

std::string to_string(const JoinString &join) {
    std::string text = address_part(join);
    if (!join.authority) return text;
    text += "/K1.";
    text += to_string(*join.authority);
    text += '.';
    text += join.token;
    return text;
}

Result<std::string> read_join_file(const std::string &path) {
    const auto content = read_private_file(path, kMaxJoinString);
    if (!content) return Error{content.error().code, "the file with the join string cannot be used: " + content.error().what};
    if (!*content) return Error{pcclInvalidArgument, "the file with the join string does not exist: " + path};
    std::string text = **content, first;
    if (text.starts_with("\xFF\xFE") || text.starts_with("\xFE\xFF")) text.erase(0, 2);
    std::erase(text, '\0');  // turns ASCII in UTF-16 into bytes
    for (std::string_view rest = text; !rest.empty();) {
        const std::size_t end = std::min(rest.find_first_of("\r\n"), rest.size());
        std::string line = without_wrapping(rest.substr(0, end));
        if (line.starts_with(kScheme)) return line;
        // The output of `pccl-run --host` has the string in quotes, within a command.
        if (const std::size_t at = line.find("--master 'pccl://"); at != std::string::npos && !line.starts_with('#')) {
            const std::size_t begin = line.find(kScheme, at);
            return line.substr(begin, line.find('\'', begin) - begin);
        }
        if (first.empty() && !line.starts_with('#')) first = std::move(line);
        rest.remove_prefix(std::min(end + 1, rest.size()));
    }
    if (!first.empty()) return first;
    return Error{pcclInvalidArgument, "the file with the join string is empty: " + path};
}

}  // namespace pccl::tls
