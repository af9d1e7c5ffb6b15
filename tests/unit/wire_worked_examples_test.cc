// The bytes of control messages in docs/internals/protocol.md are the bytes that the code sends.
#include <fstream>
#include <sstream>

#include "unit/worked_example.h"
#include "wire/messages.h"

namespace pccl::wire {
namespace {

TEST(WorkedExample, HelloEqualsTheDocument) {
    Hello hello;
    hello.group = GroupId{7};
    hello.advertised.port = 48149;
    hello.lanes = 4;
    EXPECT_EQ(in_hex(encode(ToMaster(hello))), in_hex(worked_example("hello")));
}

TEST(WorkedExample, ViewEqualsTheDocument) {
    View view;
    view.number = ViewNumber{3};
    view.epoch = ViewNumber{3};
    view.ring = {PeerId{1}, PeerId{4}};
    view.groups = {{GroupId{7}, 2}};
    view.full_mesh = true;
    view.path = {50000, 940};
    view.generation = 5;
    view.ended.begun = {{Tag{9}, 1}};
    view.why = "peer 2 left";
    EXPECT_EQ(in_hex(encode(ToPeer(view))), in_hex(worked_example("view")));
}

/// The number of bytes that the page gives for each message below `heading`, and the number that the code sends.
template <class Variant, std::size_t... kTypes> void expect_sizes(const std::string &heading, std::index_sequence<kTypes...>) {
    std::ostringstream whole;
    whole << std::ifstream(PCCL_DOCS "/internals/protocol.md").rdbuf();
    const std::string page = whole.str();
    const auto expect = [&](std::size_t type, const Variant &message) {
        const std::size_t at = page.find("\n#### " + std::to_string(type) + ' ', page.find(heading));
        const std::size_t body = page.find("\n\n", at), length_and_type = 5;
        EXPECT_EQ(std::stoul(page.substr(body)), encode(message).size() - length_and_type) << page.substr(at, body - at);
    };
    (expect(kTypes, Variant(std::in_place_index<kTypes>)), ...);
}

TEST(WorkedExample, EveryMessageHasTheSizeOfTheDocument) {
    expect_sizes<ToMaster>("### Peer to master", std::make_index_sequence<std::variant_size_v<ToMaster>>());
    expect_sizes<ToPeer>("### Master to peer", std::make_index_sequence<std::variant_size_v<ToPeer>>());
}

}  // namespace
}  // namespace pccl::wire
