// See train/methods/gossip/gossip_method.h.
#include "train/methods/gossip/gossip_method.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <utility>

#include <pccl/extend.h>
#include <xxhash.h>

#include "base/arguments.h"
#include "base/trainer_tags.h"
#include "kernel/hash.h"
#include "train/methods/gossip/blocks.h"
#include "train/methods/gossip/variance.h"
#include "train/settings/config.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

using std::chrono::milliseconds;

constexpr std::uint64_t kFirstTag = trainer_tags::kRounds;
// A synchronous merge uses the tags in turn: for one round behind, this round, one round ahead, and one more between them.
constexpr std::uint64_t kTags = 4;
constexpr std::uint32_t kSlice = 100;  // ms between two checks of the neighbours while waiting for their models
// A peer that is faster than its senders halves its weight in each round. Below this weight it keeps the rest.
constexpr double kSmallestWeight = 1.0 / 64.0;
// Inner steps move x / w by 1 / w times their change. With a larger factor than this, steps that come close to an optimum would
// end farther from it than they began.
constexpr double kLargestGain = 2.0;
constexpr std::uint64_t kSmallestMailbox = std::uint64_t{1} << 30U;
constexpr std::uint64_t kMailboxModels = 16;
// After this many rounds without a finite model, the mix of the neighbours' models counts as a received state.
constexpr std::uint32_t kStaleRounds = 3;

/// The numbers of a peer in an exact checkpoint.
struct GossipRecord {
    std::uint64_t since = 0, round = 0;
    std::uint64_t merged = 0, oldest_age = 0;
    double weights = 0.0, push_weight = 1.0;
};

}  // namespace

struct GossipMethod::MessageHeader {
    std::uint64_t magic = 0;
    std::uint64_t generation = 0;
    std::uint64_t round = 0;
    std::uint64_t age = 0;
    double weight = 0.0;           ///< push-sum's share; with pcclOuterAuto, the norm of the sender's steps
    std::uint64_t elements = 0;    ///< 0 in a notice
    std::uint64_t not_finite = 0;  ///< 1 + the sender's first parameter that was not finite in this round; 0: all were finite
    std::uint64_t shape = 0;       ///< differs while only one of the two peers has thawed a parameter; 0: not known

    bool has_other_shape(std::uint64_t own) const { return magic == kFirstTag && shape != 0 && shape != own; }
};

GossipMethod::GossipMethod(const OwnedConfig &config, Collectives &collectives, const Interrupts &interrupts,
                           IslandConsensus &consensus, const ProgramFacts &program, StopState &stop, Model &model,
                           RunMembership &run, Reporter &reporter, Thawer &thawer, MembershipCalls &membership)
    : config_(config.values()), collectives_(collectives), interrupts_(interrupts), consensus_(consensus), stop_(stop),
      model_(model), run_(run), reporter_(reporter), membership_(membership), access_(model.parameters(), config_.stream),
      mix_(config_, config.uncorrected()), momentum_(config_, collectives, program, model, reporter),
      thaws_(config_, collectives, model, thawer),
      final_(collectives_, interrupts_.flag(),
             {trainer_tags::kFinalNotice, trainer_tags::kFinalModel, config_.exchange_wait_ms, [this] { drain_mailbox(); }}) {
    status_.push_weight = pushes_sums() ? 1.0 : 0.0;
}

/// A message in flight is read from this trainer's memory until its outcome is known.
GossipMethod::~GossipMethod() { GossipMethod::stop(); }

void GossipMethod::stop() {
    thaws_.await_thaw_post(PCCL_FOREVER);
    await_posts(PCCL_FOREVER);
    final_.await_posts();
}

Status GossipMethod::open() {
    static_assert(sizeof(MessageHeader) == kHeaderFloats * sizeof(float));
    mix_.fit_to(model_.parameters(), state_);
    thaws_.renew_shape();
    return {};
}

Status GossipMethod::advance(bool) {
    ++state_.counters.inner_steps;
    ++state_.counters.run.model_steps;
    if (++since_ < config_.sync_every) return {};
    since_ = 0;
    PCCL_TRY(round());
    return boundary();
}

Status GossipMethod::round() {
    final_.answer(state_.counters.inner_steps);
    PCCL_TRY(capture(false));
    {
        const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
        await_posts(config_.merge == pcclMergeSynchronous ? PCCL_FOREVER : 0);
    }
    // A failure here means that this peer is out of the run, which boundary() detects.
    const std::uint64_t epoch = neighbours_.epoch;
    static_cast<void>(collectives_.point_to_point()->neighbours(neighbours_.peers, neighbours_.epoch));
    neighbours_.is_unsettled |= neighbours_.epoch != epoch;
    push();
    {
        const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
        collect();
    }
    if (interrupts_.is_raised()) return interruption();
    neighbours_.is_unsettled &= neighbours_.in_step < expected();
    merge();
    using Flaw = TrainingReport::Flaw;
    reporter_.meter().average(collectives_.clock().now(), status_.left_out                     ? Flaw::not_finite
                                                          : momentum_.norms().own.clipped != 0 ? Flaw::outlier
                                                                                               : Flaw::none);
    ++round_;
    return {};
}

/// True if inner steps have made a parameter that is not finite. Stores it in `not_finite_`.
bool GossipMethod::find_not_finite() {
    not_finite_ = 0;
    std::array<float, kScratch> block;
    float *const scratch = block.data();
    const Fragment &whole = model_.layout().fragments.front();
    visit_blocks(access_, model_.layout().fragments.front(), [&](const Range &range) {
        if (pushes_sums())
            difference(range.parameter.type, state_.parameters + range.flat, range.elements, scratch, range.count);
        else
            train::load(range.parameter.type, range.elements, scratch, range.count);
        const std::size_t first = first_not_finite(scratch, range.count);
        if (first == range.count) return true;
        const std::size_t parameter = place_in(whole, range.flat).parameter;
        not_finite_ = parameter + 1;
        reporter_.note_not_finite(collectives_.self(), parameter,
                                  "the model of this peer is not finite: " + model_.words_of(whole, range.flat + first) +
                                      " is infinite or not a number. Its inner steps since the last round are discarded");
        return false;
    });
    return not_finite_ != 0;
}

/// Takes over the parameters that the inner steps have changed.
Status GossipMethod::capture(bool ends) {
    PCCL_TRY(thaws_.thaw_wanted());
    status_.left_out = find_not_finite();
    PCCL_TRY(access_.status());
    if (status_.left_out) {
        ++streak_;
        state_.counters.run.model_steps -= std::min<std::uint64_t>(state_.counters.run.model_steps, config_.sync_every);
        if (config_.non_finite == pcclNonFiniteFail)
            return invalid("'" + model_.parameters()[not_finite_ - 1].name + "' is infinite or not a number");
        return {};
    }
    streak_ = 0;
    if (traits_.is_automatic()) return momentum_.capture(access_, ends);
    std::array<float, kScratch> block;
    visit_blocks(access_, model_.layout().fragments.front(), [&](const Range &range) {
        const pcclDataType_t type = range.parameter.type;
        float *own = state_.parameters + range.flat;
        if (pushes_sums()) {  // x += change: the steps of every peer count equally in the sum of all x, unless it is too light
            float *change = block.data();
            difference(type, own, range.elements, change, range.count);
            add(state_.sum + range.flat, change, -std::min(1.0, kLargestGain * push_weight_), range.count);
        }
        train::load(type, range.elements, own, range.count);
        return true;
    });
    return access_.status();
}

/// Gets the outcomes of posts that arrive within `timeout_ms`.
void GossipMethod::await_posts(std::uint32_t timeout_ms) {
    std::vector<std::uint64_t> open;
    for (const std::uint64_t number : posts_.open) {
        Status outcome;
        do {
            outcome = collectives_.point_to_point()->await_post(number, timeout_ms);
        } while (outcome.code() == pcclTimeout && timeout_ms == PCCL_FOREVER);  // after an abort the message is still being read
        if (outcome.code() == pcclTimeout) {
            open.push_back(number);
        } else if (outcome) {
            if (!posts_.is_notice) ++status_.models_sent;
            status_.tx_bytes += posted_bytes();
        } else {
            reclaim_share();
        }
    }
    posts_.open = std::move(open);
}

std::size_t GossipMethod::posted_bytes() const { return posts_.is_notice ? sizeof(MessageHeader) : message_bytes(); }

void GossipMethod::reclaim_share() {
    if (posts_.is_notice) return;
    ++status_.models_undelivered;
    if (!pushes_sums()) return;
    add(state_.sum, state_.outgoing + kHeaderFloats, 1.0, state_.size);
    push_weight_ += posts_.weight;
}

std::vector<pcclPeerId_t> GossipMethod::choose(const std::vector<pcclPeerId_t> &neighbours) const {
    if (neighbours.empty() || config_.partners == pcclPartnersAll) return neighbours;
    std::uint64_t turn = round_;
    if (config_.partners == pcclPartnersOne) {  // the choice depends on the neighbours
        turn = XXH3_64bits_withSeed(neighbours.data(), neighbours.size() * sizeof(pcclPeerId_t),
                                    XXH3_64bits_withSeed(&round_, sizeof round_, generation_));
    }
    return {neighbours[turn % neighbours.size()]};
}

/// Fills the outgoing message with the model or, in push-sum, with `share` of the numerator and of the weight.
void GossipMethod::fill_message(double share) {
    float *model = state_.outgoing + kHeaderFloats;
    if (pushes_sums())
        narrow(state_.sum, share, model, state_.size);
    else
        std::copy_n(state_.parameters, state_.size, model);
    posts_.weight = push_weight_ * share;
    posts_.is_notice = not_finite_ != 0 && !pushes_sums();
    const MessageHeader header{kFirstTag,
                               generation_,
                               round_,
                               state_.counters.run.model_steps,
                               traits_.is_automatic() ? momentum_.norms().sent : posts_.weight,
                               posts_.is_notice ? 0 : state_.size,
                               not_finite_,
                               thaws_.shape()};
    std::memcpy(state_.outgoing, &header, sizeof header);
}

bool GossipMethod::post_to(const pcclPeerId_t &to, std::uint32_t timeout_ms) {
    std::uint64_t number = 0;
    const auto outcome =
        collectives_.point_to_point()->post(to, tag_of(round_), state_.outgoing, posted_bytes(), timeout_ms, number);
    if (!outcome) return false;
    posts_.open.push_back(number);
    return true;
}

/// The tags alternate, so that a model of the next round is not received before the models of this round.
std::uint64_t GossipMethod::tag_of(std::uint64_t round) const {
    return kFirstTag + (config_.merge == pcclMergeSynchronous ? round % kTags : 0);
}

void GossipMethod::push() {
    if (!posts_.open.empty()) return;  // slow neighbours have not received the previous model yet
    const auto partners = choose(neighbours_.peers);
    if (partners.empty()) return;
    const double share = 1.0 / static_cast<double>(partners.size() + 1);
    if (pushes_sums() && push_weight_ * share < kSmallestWeight) return;
    fill_message(share);
    for (const pcclPeerId_t &to : partners) {
        if (!post_to(to, config_.exchange_wait_ms) || !pushes_sums()) continue;
        add(state_.sum, state_.outgoing + kHeaderFloats, -1.0, state_.size);
        push_weight_ -= posts_.weight;
    }
}

/// The number of models that a peer receives in a round without losses. In every graph it equals the number that it pushes.
std::size_t GossipMethod::expected() const {
    if (config_.partners == pcclPartnersAll) return neighbours_.peers.size();
    return neighbours_.peers.empty() ? 0 : 1;
}

void GossipMethod::collect() {
    const bool waits = config_.merge == pcclMergeSynchronous;
    Clock &clock = collectives_.clock();
    const auto deadline = clock.now() + milliseconds(waits ? config_.exchange_wait_ms : 0);
    const std::size_t enough = expected();
    neighbours_.in_step = 0;
    MessageHeader late;
    while (waits && round_ != 0 && receive(tag_of(round_ - 1), 0, late) == Got::message)
        absorb(std::exchange(late, {}));
    while (!interrupts_.is_raised()) {
        const bool enough_came = !waits || neighbours_.in_step >= enough;
        const auto left = std::chrono::duration_cast<milliseconds>(deadline - clock.now()).count();
        const auto timeout = enough_came || left <= 0 ? 0U : static_cast<std::uint32_t>(std::min<std::int64_t>(left, kSlice));
        MessageHeader header;
        const Got got = receive(tag_of(round_), timeout, header);
        if (got == Got::message) {
            if (absorb(header) && header.generation == generation_ && header.round >= round_) ++neighbours_.in_step;
        } else if (got == Got::no_more || timeout == 0) {
            return;
        } else {
            final_.answer(state_.counters.inner_steps);
            std::vector<pcclPeerId_t> now;
            std::uint64_t epoch = neighbours_.epoch;
            if (!collectives_.point_to_point()->neighbours(now, epoch) || epoch != neighbours_.epoch) return;
            if (neighbours_.is_unsettled && neighbour_is_ahead()) return;
        }
    }
}

/// True if a neighbour is a round ahead. A new neighbour may then have pushed its model of this round to others, and waiting for
/// it is useless.
bool GossipMethod::neighbour_is_ahead() {
    pcclMessageInfo_t info{};
    return collectives_.point_to_point()->receive(tag_of(round_ + 1), nullptr, 0, 0, info).code() == pcclInvalidArgument &&
           info.bytes > 0;
}

GossipMethod::Got GossipMethod::receive(std::uint64_t tag, std::uint32_t timeout_ms, MessageHeader &header) {
    PointToPoint &p2p = *collectives_.point_to_point();
    pcclMessageInfo_t info{};
    const auto outcome = p2p.take(tag, timeout_ms, received_.message, info);
    if (!outcome) return outcome.code() == pcclTimeout || outcome.code() == pcclRankConnectionLost ? Got::nothing : Got::no_more;
    status_.rx_bytes += info.bytes;
    received_.from = info.from;
    if (info.bytes >= sizeof header) std::memcpy(static_cast<void *>(&header), received_.message.get(), sizeof header);
    if (header.has_other_shape(thaws_.shape())) return Got::message;
    const bool marked = header.magic == kFirstTag && header.elements == 0 && header.not_finite != 0;
    const bool is_notice = info.bytes == sizeof header && marked && !pushes_sums();
    if (info.bytes != message_bytes() && !is_notice) {
        header = {};
        refuse("it has " + std::to_string(info.bytes) + " bytes");
    }
    return Got::message;
}

bool GossipMethod::refuse(const std::string &why) {
    ++status_.models_refused;
    reporter_.warn(sender().c_str(), 0, "the model of " + sender() + " was refused: " + why);
    return false;
}

/// Counts a neighbour's report that its model is not finite. True if the message is such a notice and not a model.
bool GossipMethod::count_notice(const MessageHeader &header) {
    if (header.not_finite == 0 || header.not_finite > model_.parameters().size()) return false;
    const std::size_t parameter = header.not_finite - 1;
    reporter_.note_not_finite(number_of(received_.from), parameter,
                              "the model of " + sender() + " is not finite: '" + model_.parameters()[parameter].name +
                                  "' is infinite or not a number. Its inner steps since its last round are discarded");
    if (header.elements != 0) return false;
    ++status_.models_refused;
    return true;
}

/// Adds the received model to the sum. False if the message is neither a model nor a notice.
bool GossipMethod::absorb(const MessageHeader &header) {
    const std::shared_ptr<std::byte[]> message = std::move(received_.message);
    if (header.magic == 0) return false;  // refused already
    if (header.has_other_shape(thaws_.shape())) {
        thaws_.send_thawed(received_.from);
        return true;
    }
    if (header.magic == kFirstTag && count_notice(header)) return true;
    const bool weight_is_sound = !pushes_sums() || (std::isfinite(header.weight) && header.weight > 0.0);
    if (header.magic != kFirstTag || header.elements != state_.size || !weight_is_sound)
        return refuse("its header does not match this method and model");
    const float *model = reinterpret_cast<const float *>(message.get()) + kHeaderFloats;
    std::vector<double> variances(model_.parameters().size());
    for (const Segment &segment : model_.layout().fragments.front().segments) {
        const Moments m = moments(model + segment.flat, segment.count);
        if (!std::isfinite(m.mean) || !std::isfinite(m.variance)) {
            reporter_.note_not_finite(number_of(received_.from), segment.parameter, "a received model is not finite");
            return refuse("'" + model_.parameters()[segment.parameter].name +
                          "' is infinite or not a number: training has diverged at the sender");
        }
        variances[segment.parameter] = m.variance;
    }
    ++status_.models_received;
    ++merged_now_;
    if (pushes_sums()) {
        for (const Segment &segment : model_.layout().fragments.front().segments)
            add(state_.sum + segment.flat, model + segment.flat, 1.0, segment.count);
        push_weight_ += header.weight;
        return true;
    }
    if (traits_.is_automatic()) momentum_.note_norm(header.weight);
    mix_.add({message, model}, header.age, variances);
    return true;
}

/// Makes the new model from the received ones.
void GossipMethod::merge() {
    const bool enough = config_.merge != pcclMergeAfterAll || merged_now_ >= std::max<std::size_t>(expected(), 1);
    const Fragment &fragment = model_.layout().fragments.front();
    if (!pushes_sums() && (merged_now_ == 0 || !enough)) {
        if (not_finite_ != 0 || traits_.is_automatic()) model_.publish(fragment);
        return;
    }
    if (not_finite_ != 0 && merged_now_ != 0 && streak_ >= kStaleRounds) {
        status_.events |= PCCL_TRAINER_STATE_RECEIVED;
        streak_ = 0;
    }
    if (pushes_sums()) {
        quotient(state_.sum, push_weight_, state_.parameters, state_.size);
    } else {
        const auto age = static_cast<double>(std::max<std::uint64_t>(state_.counters.run.model_steps, 1));
        double own = config_.weigh_by_age ? age / (age + mix_.weights()) : static_cast<double>(config_.own_weight);
        if (not_finite_ != 0) own = 0.0;
        for (const Segment &segment : fragment.segments)
            mix_.mix_tensor(state_.parameters, segment, own, not_finite_ == 0);
        state_.counters.run.model_steps = std::max(state_.counters.run.model_steps, mix_.oldest_age());
        mix_.clear();
    }
    status_.contributors = static_cast<std::uint32_t>(merged_now_ + 1);
    merged_now_ = 0;
    model_.publish(fragment);
    ++state_.counters.run.outer_steps;
    status_.events |= PCCL_TRAINER_OUTER_STEP;
    if (config_.verify_every != 0 && state_.counters.run.outer_steps % config_.verify_every == 0) status_.digest = model_digest();
}

/// Peers with one model have one digest, although each has its own momentum and history.
std::uint64_t GossipMethod::model_digest() const {
    if (!traits_.is_automatic()) return state_.digest();
    Counters counters = state_.counters;
    counters.history = {};
    return digest_of(counters, kernel::chunk_checksums(state_.parameters, state_.size * sizeof(float)), {});
}

Status GossipMethod::boundary() {
    status_.push_weight = pushes_sums() ? push_weight_ : 0.0;
    const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
    bool wait = false;
    PCCL_TRY(run_.newcomers_wait(wait));
    membership_.set_world_size(collectives_.world());
    // The members meet for an order to finish, because the last average waits for no slower one. They meet in the same call
    // for an admission, because the order reaches them in different rounds.
    const RunOrder order = collectives_.news().order;
    std::uint64_t &step = state_.counters.inner_steps;
    std::array<std::uint64_t, 2> finish{order.kind == RunOrder::Kind::finish && step >= order.step ? order.word() : 0, step};
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::order, finish[0]));
    if (!wait && finish[0] == 0) return {};
    bool grown = false;
    PCCL_TRY(final_.answer_during([&] {
        const Status met = run_.highest(finish);
        return met && finish[0] == 0 ? run_.admit(grown) : met;
    }));
    if (finish[0] != 0) {
        stop_.set_common_order(finish[0]);
        step = finish[1];
        return {};
    }
    SyncResult result;
    PCCL_TRY(run_.await_quorum(result));
    return membership_.record_sync(result);
}

Status GossipMethod::on_synchronized(const SyncResult &result) {
    since_ = round_ = 0;
    generation_ = run_.revision();
    PointToPoint &p2p = *collectives_.point_to_point();
    if (result.newcomer) {
        model_.publish_all();
        // The newcomer adds a copy with weight 1, which increases the sum of all models and the sum of all weights.
        mix_.clear_sum();
        restart_sum();
        status_.push_weight = pushes_sums() ? 1.0 : 0.0;
        PCCL_TRY(open_mailbox());
    }
    concluded_ = false;
    final_.begin(generation_);
    if (state_.counters.run.held == Held::resumed) PCCL_TRY(resume(result.own));
    pcclGraphOptions_t graph{};
    graph.kind = config_.graph;
    if (config_.graph == pcclGraphRandomRegular || config_.graph == pcclGraphBarabasiAlbert) graph.degree = config_.graph_degree;
    graph.seed = config_.graph_seed;
    return p2p.set_graph(graph);
}

/// Models that gossip has received and not yet mixed are dropped.
Status GossipMethod::regrow(const Grow &grow) {
    stop();
    OuterState before;
    Growth growth;
    PCCL_TRY(grow(before, growth));
    mix_.fit_to(model_.parameters(), state_);
    thaws_.renew_shape();
    model_.carry_over(growth, before.momentum, state_.momentum);
    momentum_.norms() = {};
    mix_.clear();
    merged_now_ = 0;
    PCCL_TRY(model_.arithmetic().wait());
    if (pushes_sums()) {
        for (const Growth::Move &move : growth.moves)
            std::copy_n(before.sum + move.from, move.count, state_.sum + move.to);
        for (const Segment &segment : growth.added)
            add(state_.sum + segment.flat, state_.parameters + segment.flat, push_weight_, segment.count);
    }
    return open_mailbox();
}

Status GossipMethod::open_mailbox() {
    return collectives_.point_to_point()->limit_mailbox(std::max(kSmallestMailbox, kMailboxModels * message_bytes()), 4096);
}

/// This peer's share of the sum becomes its model, with weight 1.
void GossipMethod::restart_sum() {
    push_weight_ = 1.0;
    if (!pushes_sums()) return;
    std::fill_n(state_.sum, state_.size, 0.0);
    add(state_.sum, state_.parameters, 1.0, state_.size);
}

void GossipMethod::abandon() {
    stop();
    mix_.clear();
    restart_sum();  // an exact checkpoint can follow
    merged_now_ = 0;
}

Status GossipMethod::conclude() {
    const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
    final_.await_posts();
    PCCL_TRY(capture(true));
    concluded_ = true;
    not_finite_ = 0;  // the model that is handed over is finite
    if (pushes_sums()) {
        hand_over();
    } else {
        await_posts(PCCL_FOREVER);
    }
    return {};
}

Status GossipMethod::conclude_with_last_round() {
    const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
    PCCL_TRY(capture(true));
    concluded_ = true;
    not_finite_ = 0;
    await_posts(PCCL_FOREVER);  // before the notice, so that the peers that finish have received all of each other's shares
    Status outcome = average_with_finishing_peers();
    final_.await_posts();
    return outcome;
}

Status GossipMethod::average_with_finishing_peers() {
    final_.set_variant(thaws_.shape());
    PCCL_TRY(final_.call(state_.counters.inner_steps, state_.counters.inner_steps));
    drain_mailbox();
    if (final_.has_other_variants()) {  // the peers have thawed different parameters, so each thaws all
        PCCL_TRY(final_.deliver_posts());
        PCCL_TRY(thaws_.thaw_all());
    }
    const bool others_continue = final_.others_continue();
    if (pushes_sums()) quotient(state_.sum, push_weight_, state_.parameters, state_.size);
    const double weight = pushes_sums() ? push_weight_ : 1.0;
    FinalAverage::Mean average;
    PCCL_TRY(FinalAverage(collectives_, state_, final_).average(weight, average));
    if (pushes_sums() && others_continue) hand_over();
    std::ranges::copy(average.mean, state_.parameters);
    if (average.contributors > 1) {
        state_.counters.run.outer_steps = average.outer_steps + 1;
        state_.counters.run.model_steps = average.age;
        status_.contributors = average.contributors;
        status_.events |= PCCL_TRAINER_OUTER_STEP;
    }
    if (config_.verify_every != 0) status_.digest = model_digest();
    return {};
}

void GossipMethod::drain_mailbox() {
    for (std::uint64_t tag = 0; tag < (config_.merge == pcclMergeSynchronous ? kTags : 1); ++tag) {
        MessageHeader header;
        while (receive(tag_of(tag), 0, header) == Got::message)
            absorb(std::exchange(header, {}));
    }
}

/// Models in flight and in the mailbox are not saved.
Status GossipMethod::keep(OwnState &own) {
    if (concluded_) return {};
    const GossipRecord record{since_, round_, merged_now_, mix_.oldest_age(), mix_.weights(), push_weight_};
    own.put("gossip", &record);
    if (traits_.is_automatic()) own.put("norms", &momentum_.norms());
    if (!pushes_sums() && merged_now_ == 0) return {};
    own.refer_to("sum", state_.sum, state_.size * sizeof(double));
    if (!pushes_sums()) {
        own.parts["sum"].read = [this](std::size_t offset, void *out, std::size_t bytes) {
            mix_.sum().compute(offset / sizeof(double), bytes / sizeof(double), static_cast<double *>(out));
            return Status{};
        };
    }
    own.put("variances", mix_.variances().data(), mix_.variances().size());
    return {};
}

bool GossipMethod::fits(const OwnState &own) const {
    return own.has_size("gossip", sizeof(GossipRecord)) && own.has_size("sum", state_.size * sizeof(double)) &&
           own.has_size("norms", sizeof(OwnMomentum::Norms)) &&
           own.has_size("variances", mix_.variances().size() * sizeof(double));
}

/// The counters carry the place in the round, so that a peer that receives this state is in step with its sender.
void GossipMethod::offer(const OwnState &own) {
    GossipRecord record;
    own.get("gossip", &record);
    state_.counters.run.held = Held::resumed;
    state_.counters.run.round_end = record.round;
    state_.counters.run.round_length = static_cast<std::uint32_t>(record.since);
}

/// `own` is NULL if this peer has received the state.
Status GossipMethod::resume(const OwnState *own) {
    state_.counters.run.held = Held::nothing;
    round_ = std::exchange(state_.counters.run.round_end, 0U);
    since_ = std::exchange(state_.counters.run.round_length, 0U);
    if (own) own->get("norms", &momentum_.norms());
    if (!own || !own->has("sum")) return {};
    GossipRecord record;
    own->get("gossip", &record);
    PCCL_TRY(own->get_buffer("sum", state_.sum));
    mix_.resume(*own, record.weights, record.oldest_age);
    merged_now_ = record.merged;
    push_weight_ = record.push_weight;
    status_.push_weight = pushes_sums() ? push_weight_ : 0.0;
    return {};
}

/// Push-sum: a peer that ends sends its share of the sum to a neighbour. Otherwise the others would lose the steps in that share.
void GossipMethod::hand_over() {
    PointToPoint &p2p = *collectives_.point_to_point();
    if (!p2p.limit_mailbox(1, 1)) return;  // the mailbox now accepts no message, and others keep their shares
    await_posts(PCCL_FOREVER);
    for (std::uint64_t tag = 0; tag < (config_.merge == pcclMergeSynchronous ? kTags : 1); ++tag) {
        MessageHeader header;
        while (receive(tag_of(tag), kSlice / 5, header) == Got::message) {
            absorb(header);
            header = {};
        }
    }
    quotient(state_.sum, push_weight_, state_.parameters, state_.size);
    if (!p2p.neighbours(neighbours_.peers, neighbours_.epoch)) return;
    for (const pcclPeerId_t &to : neighbours_.peers) {
        fill_message(1.0);
        const auto before = status_.models_undelivered;
        if (!post_to(to, config_.exchange_wait_ms)) continue;
        add(state_.sum, state_.outgoing + kHeaderFloats, -1.0, state_.size);
        push_weight_ -= posts_.weight;
        await_posts(PCCL_FOREVER);
        if (status_.models_undelivered == before) break;
    }
    status_.push_weight = push_weight_;
}

}  // namespace pccl::train
