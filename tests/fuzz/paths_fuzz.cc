// The messages of wire/paths.h and the claim at a relay, in any order and with any values: a master and a peer keep their
// invariants, the master names no loopback address to another host, and a permit names two different peers.
#include <map>

#include "base/assert.h"
#include "check.h"
#include "input.h"
#include "protocol/master.h"
#include "protocol/peer.h"
#include "wire/knock.h"

namespace {

using namespace pccl;
using namespace pccl::protocol;

constexpr std::uint64_t kClients = 5;

class MasterScene {
public:
    explicit MasterScene(fuzz::Input &input) : input_(input) {}

    void act() {
        const std::uint64_t number = input_.below(kClients);
        Client &client = clients_[number];
        const auto kind = input_.below(16);
        if (kind == 0) {
            now_ = now_ + std::chrono::milliseconds(20 * input_.take<std::uint8_t>());
            for (const auto &[each, other] : clients_)
                feed(Received{other.conn, wire::Heartbeat{.epoch = {}, .received = other.received}});
            feed(MasterTick{});
            FUZZ_CHECK(master_.next_timeout() >= now_);
        } else if (kind == 1 && input_.one_in(4)) {
            feed(Disconnected{client.conn, "", input_.one_in(2)});
        } else if (client.conn == ConnId{} || kind == 2) {
            come(client, number);
        } else {
            feed(Received{client.conn, arbitrary(client)});
        }
    }

private:
    struct Client {
        ConnId conn;
        wire::Welcome welcome;
        std::map<PeerId, std::uint32_t> attempts;
        std::uint64_t received = 0, pause = 0, freeze = 0;
    };

    void come(Client &client, std::uint64_t number) {
        client.conn = ConnId{++last_conn_};
        const auto first = static_cast<std::uint8_t>(input_.one_in(8) ? 127 : 203);
        feed(Connected{client.conn, {IpAddress{false, {first, 0, 0, static_cast<std::uint8_t>(number)}}, 1}});
        wire::Hello hello;
        hello.reach = {last_conn_, 1, {}, input_.one_in(8), {IpAddress{false, {input_.take<std::uint8_t>(), 0, 0, 1}}}};
        const wire::Welcome &last = client.welcome;
        if (input_.one_in(8)) return feed(Received{client.conn, wire::OfferRelay{wire::kMagic, wire::kVersion, {}}});
        if (last.you == PeerId{} || input_.one_in(4)) return feed(Received{client.conn, hello});
        const wire::Resume resume{hello, last.run, last.you, last.secret, true, {}, 0, last.term, input_.mostly(client.received)};
        feed(Received{client.conn, resume});
    }

    wire::ToMaster arbitrary(Client &client) {
        const PeerId other = clients_[input_.below(kClients)].welcome.you;
        const std::uint32_t attempt = input_.mostly(client.attempts[other]);
        switch (input_.below(10)) {
        case 0: return wire::PunchOffer{other, attempt, {}, input_.take<std::uint32_t>()};
        case 1: return wire::NeedRelay{other, attempt};
        case 2: return wire::LinkRate{other, 1U << input_.below(32)};
        case 3: return wire::Paused{input_.mostly(client.pause), input_.mostly<std::uint64_t>(1), !input_.one_in(4)};
        case 4: return wire::Frozen{client.freeze, {}};
        case 5: return wire::VoteUpdate{1};
        default:
            return wire::LinkReport{other,
                                    attempt,
                                    !input_.one_in(8),
                                    0,
                                    "",
                                    static_cast<wire::Way>(input_.below(4)),
                                    static_cast<wire::PathFault>(input_.below(3))};
        }
    }

    void feed(const MasterInput &input) {
        MasterEffects effects;
        master_.step(now_, input, effects);
        for (const MasterEffect &effect : effects) {
            const auto *sent = std::get_if<SendToPeer>(&effect);
            for (auto &[number, client] : clients_) {
                if (sent && sent->conn == client.conn) receive(client, sent->message);
            }
        }
    }

    static void receive(Client &client, const wire::ToPeer &message) {
        client.received += is_counted(message);
        if (const auto *m = std::get_if<wire::Welcome>(&message)) client.welcome = *m;
        if (const auto *m = std::get_if<wire::Welcome>(&message); m && !m->continued) client.received = 0;
        if (const auto *m = std::get_if<wire::Pause>(&message)) client.pause = m->pause;
        if (const auto *m = std::get_if<wire::Freeze>(&message)) client.freeze = m->freeze;
        if (const auto *m = std::get_if<wire::Permit>(&message)) FUZZ_CHECK(m->first != m->second);
        if (const auto *m = std::get_if<wire::OpenLink>(&message)) {
            client.attempts[m->other] = m->attempt;
            FUZZ_CHECK(!m->address.ip.loopback());
            for (const SocketAddress &address : m->search.more)
                FUZZ_CHECK(!address.ip.loopback());
        }
    }

    fuzz::Input &input_;
    Master master_{{}, [n = std::uint8_t{0}]() mutable { return Secret{++n}; }};
    std::map<std::uint64_t, Client> clients_;
    Time now_{std::chrono::seconds(1)};
    std::uint64_t last_conn_ = 0;
};

/// Inputs of a peer behind a router.
PeerInput for_peer(fuzz::Input &input, std::uint64_t step) {
    const auto welcome = [&] {
        wire::Welcome m{.you = PeerId{1}, .resumable = input.one_in(2), .keeps = !input.one_in(8)};
        m.continued = input.one_in(2);
        m.received = input.below(4);
        return m;
    };
    wire::View view;
    view.number = view.epoch = ViewNumber{step};
    view.ring = {PeerId{1}, PeerId{2}};
    switch (step < 5 ? step : input.below(12)) {
    case 0: return Connect{CallId{step}};
    case 1: return MasterUp{};
    case 2: return FromMaster{welcome()};
    case 3: return FromMaster{view};
    case 4: return FromMaster{wire::CallDone{wire::Call::connect, 0, pcclSuccess, 1, ""}};
    case 5: return FromMaster{wire::Pause{input.below(3)}};
    case 6: return FromMaster{wire::Heartbeat{.epoch = {}, .received = input.below(8)}};
    case 7: return FromMaster{wire::Freeze{step, ""}};
    case 8: return MasterDown{""};
    case 9: return PostReduce{CallId{step}, Tag{input.below(3)}};
    case 10: return FromMaster{wire::Resumed{}};
    default: return PeerTick{};
    }
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t *data, std::size_t size) {
    abort_on_broken_invariants(true);
    const auto claim = wire::decode_claim(std::as_bytes(std::span(data, std::min(size, wire::kClaimBytes))));
    FUZZ_CHECK(!claim || (size >= wire::kClaimBytes && claim->lane < wire::kMaxLanes));

    fuzz::Input of_master(data, size), of_peer(data, size);
    for (MasterScene scene(of_master); !of_master.empty();)
        scene.act();
    Peer peer({});
    for (std::uint64_t step = 0; !of_peer.empty(); ++step) {
        PeerEffects effects;
        peer.step(Time{std::chrono::milliseconds(300 * (step + 1))}, for_peer(of_peer, step), effects);
    }
    return 0;
}
