// Texts for errors, logs and terminals. A user can put a secret into any option by mistake, and another peer can send any bytes.
#pragma once

#include <algorithm>
#include <cstddef>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

namespace pccl {

/// The begin and the end of each secret: the key of a join string, the password of a URL, a private key in PEM form.
inline std::vector<std::pair<std::size_t, std::size_t>> secrets_in(std::string_view text) {
    constexpr std::string_view kOfKey = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_.";
    constexpr std::string_view kPem = "PRIVATE KEY-----";
    constexpr std::size_t kHash = 43;  // the secret follows it
    std::vector<std::pair<std::size_t, std::size_t>> found;
    for (std::size_t at = 0; at < text.size(); ++at) {
        const std::string_view rest = text.substr(at);
        std::size_t begin = 0, end = 0;
        if (rest.starts_with("K1.")) {
            const std::size_t stop = std::min(rest.find_first_not_of(kOfKey), rest.size());
            if (begin = 3; stop > begin + kHash) end = stop;
        } else if (rest.starts_with("://")) {
            const bool in_sentence = text.find(' ') < at;  // otherwise the password can have spaces
            const std::string_view url = rest.substr(0, in_sentence ? rest.find_first_of(" \r\n") : rest.size());
            const std::size_t colon = url.find_first_of(":/ ", 3), sign = url.rfind('@');
            if (sign != std::string_view::npos && colon < sign && url[colon] == ':')
                std::tie(begin, end) = std::pair(colon + 1, sign);
        } else if (rest.starts_with(kPem)) {
            begin = kPem.size();
            end = std::min(rest.find(kPem, begin), rest.size());
        }
        if (end <= begin) continue;
        found.emplace_back(at + begin, at + end);
        at += end;
    }
    return found;
}

/// Replaces each character of a secret by '*', so that the text keeps its place in memory.
inline void hide_secrets(char *text, std::size_t length) {
    for (const auto &[begin, end] : secrets_in({text, length}))
        std::fill(text + begin, text + end, '*');
}

/// The length of the UTF-8 character at the start of `text`; 0: there is none (RFC 3629, section 4).
inline std::size_t utf8_length(std::string_view text) {
    const auto byte = [&](std::size_t i) { return i < text.size() ? static_cast<unsigned char>(text[i]) : 0U; };
    const unsigned first = byte(0);
    if (first < 0x80) return 1;
    if (first < 0xc2 || first > 0xf4) return 0;
    const unsigned least = first == 0xe0   ? 0xa0
                           : first == 0xf0 ? 0x90
                                           : 0x80,
                   most = first == 0xed   ? 0x9f
                          : first == 0xf4 ? 0x8f
                                          : 0xbf;
    if (byte(1) < least || byte(1) > most) return 0;
    const std::size_t length = first < 0xe0 ? 2 : first < 0xf0 ? 3 : 4;
    for (std::size_t i = 2; i < length; ++i) {
        if ((byte(i) & 0xc0U) != 0x80) return 0;
    }
    return length;
}

/// One line of valid UTF-8 without secrets that cannot control a terminal. Each byte of a control character becomes '?'. A byte
/// of another encoding becomes "\xe9".
inline std::string printable(std::string text) {
    hide_secrets(text.data(), text.size());
    constexpr std::string_view kDigits = "0123456789abcdef";
    std::string out;
    for (std::string_view rest = text; !rest.empty();) {
        const auto first = static_cast<unsigned char>(rest.front());
        const std::size_t length = utf8_length(rest);
        if (length == 0)
            out.append("\\x").append(1, kDigits[first >> 4U]).append(1, kDigits[first & 15U]);
        else if (first < 0x20 || first == 0x7f || (first == 0xc2 && static_cast<unsigned char>(rest[1]) < 0xa0))
            out.append(length, '?');
        else
            out.append(rest.substr(0, length));
        rest.remove_prefix(std::max<std::size_t>(length, 1));
    }
    return out;
}

}  // namespace pccl
