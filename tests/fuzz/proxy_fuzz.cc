// The value of a proxy's variable, that of no_proxy, a host and the proxy's answers, divided by |: the name of a proxy shows
// nothing of what precedes an @, and a request of HTTP has one head.
#include <sstream>
#include <string>

#include "check.h"
#include "net/proxy_talk.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t *data, std::size_t size) {
    using namespace pccl;
    std::istringstream lines(std::string(data, data + size));
    std::string url, no_proxy, host;
    for (std::string *each : {&url, &no_proxy, &host})
        std::getline(lines, *each, '|');
    const Proxy proxy = Proxy::parse("all_proxy", url, no_proxy);
    FUZZ_CHECK(proxy.name().find('@') == std::string::npos);
    if (!proxy.serves(host) || proxy.kind == Proxy::Kind::unusable) return 0;
    ProxyTalk talk(proxy, {host, 443});
    auto next = talk.begin();
    FUZZ_CHECK(!next || proxy.kind != Proxy::Kind::http || next->find("\r\n\r\n") == next->size() - 4);
    for (std::string answer; next && std::getline(lines, answer, '|');)
        next = talk.answer(answer);
    return 0;
}
