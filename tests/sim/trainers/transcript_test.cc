// Each file of transcripts/ has the inputs of a schedule, and below each its effects. After an intended change, regenerate the
// files with PCCL_SIM_REGENERATE=1 and read the difference. transcripts/README.md explains the lines.
#include <filesystem>
#include <fstream>
#include <map>
#include <sstream>

#include <gtest/gtest.h>

#include "train/methods/outer/drive.h"
#include "train/schedule/adaptive_schedule.h"
#include "train/schedule/fixed_schedule.h"
#include "train/settings/config.h"

namespace pccl::train::transcripts {
namespace {

/// A line such as `arrive step=9 outlier`. A word without a value has 1.
struct Line {
    explicit Line(const std::string &text) {
        std::istringstream in(text);
        in >> verb;
        for (std::string word; in >> word;) {
            const std::size_t at = word.find('=');
            values[word.substr(0, at)] = at == std::string::npos ? 1 : std::stoull(word.substr(at + 1));
        }
    }
    bool has(const char *name) const { return values.contains(name); }
    std::uint64_t get(const char *name, std::uint64_t otherwise = 0) const { return has(name) ? values.at(name) : otherwise; }

    std::string verb;
    std::map<std::string, std::uint64_t> values;
};

/// Writes the effects of a schedule, and answers them.
class Player {
public:
    virtual ~Player() = default;
    virtual void play(const Line &line) = 0;
    std::ostringstream out;

protected:
    void write(const auto &...parts) { ((out << "    ") << ... << parts) << '\n'; }
    static const char *name(auto value, std::initializer_list<const char *> names) {
        return names.begin()[static_cast<int>(value)];
    }
};

class Adaptive final : public Player {
public:
    void play(const Line &line) override {
        using namespace adaptive;
        line_ = line;
        facts_.now += std::chrono::seconds(line.get("after"));
        if (line.verb == "join") {
            facts_.run_steps = line.get("length");
            run(Synchronized{{}, facts_.step = line.get("step"), true, std::nullopt});
        } else if (line.verb == "step") {
            const Work work = schedule_.next_work(facts_);
            ++facts_.step, ++facts_.steps_made;
            facts_.next_step_at = facts_.now;
            run(InnerStep{work, 1.0, line.has("evaluates")});
        } else if (line.verb == "arrive") {
            average_ = line;
            run(AverageArrived{});
        } else if (line.verb == "called") {
            facts_.is_called = true;
        } else {
            const std::map<std::string, Input> plain{{"evaluate", Evaluate{}}, {"finish", Finish{}}, {"grace", GraceExpired{}},
                                                     {"tick", Tick{true}},     {"drain", Drain{}},   {"left", Left{}}};
            run(plain.at(line.verb));
        }
        write("= ", name(schedule_.stage(), {"idle", "in flight", "arrived", "applied", "holding"}), " at step ", facts_.step);
    }

private:
    using Input = adaptive::Input;

    void run(const Input &input) {
        const auto feed = [this](const Input &next) {
            adaptive::Effects effects;
            schedule_.step(facts_, next, effects);
            return effects;
        };
        EXPECT_TRUE(drive<Input>(input, adaptive::Failed{}, feed, [this](const auto &effect, std::optional<Input> &answer) {
            if constexpr (std::is_void_v<decltype(this->on(effect))>)
                this->on(effect);
            else
                answer = this->on(effect);
            return Status{};
        }));
    }
    static std::string list(adaptive::Fragments fragments) {
        std::string text;
        for (std::size_t i = 0; i < fragments.size(); ++i)
            text += fragments[i] ? " " + std::to_string(i) : "";
        return text.empty() ? " none" : text;
    }

    Input on(const adaptive::Admit &effect) {
        if (line_.has("veto")) return write("admit: vetoed"), adaptive::Admitted{Admission::Decision::vetoed, true};
        if (line_.values.erase("newcomer") == 0) return write("admit: nobody waits"), adaptive::Admitted{};
        write("admit a newcomer at step ", effect.step);
        run(adaptive::Synchronized{schedule_.plan(), effect.step, false, std::nullopt});
        return adaptive::Admitted{Admission::Decision::regroup, false, true, effect.step};
    }
    Input on(const adaptive::TakeSteps &) { return adaptive::Done{line_.has("nan") ? 15U : 0U}; }
    Input on(const adaptive::Launch &effect) {
        write("launch fragment ", effect.fragment, ", steps: ", effect.steps.count,
              name(effect.request, {"", ", for an evaluation", ", for the end"}));
        launched_ = effect;
        facts_.is_called = false;
        return adaptive::Launched{facts_.now};
    }
    Input on(const adaptive::Apply &) {
        write("apply fragment ", launched_.fragment);
        const Line others = std::exchange(average_, Line(""));
        adaptive::Applied applied{{schedule_.plan(), launched_.request, launched_.request_step}};
        Plan &plan = applied.verdict.plan;
        plan.step = std::max(launched_.step, others.get("step"));
        plan.next_sync_at = plan.step + (plan.interval = 3);
        if (others.has("evaluation")) applied.verdict = {plan, adaptive::Request::evaluation, others.get("evaluation")};
        if (others.has("end")) applied.verdict = {plan, adaptive::Request::end, plan.step};
        if (others.has("outlier")) applied.own = adaptive::Applied::Own::outlier;
        return applied;
    }
    static Input on(const adaptive::AgreeOnVerdict &effect) { return effect.own; }
    static Input on(const adaptive::Thaw &) { return adaptive::Done{}; }
    static Input on(const adaptive::Agree &effect) { return adaptive::Agreed{effect.value}; }
    Input on(const adaptive::Merge &effect) {
        if (effect.behind.any()) write("merge", list(effect.behind));
        return adaptive::Done{};
    }
    Input on(const adaptive::ShowModel &effect) {
        return write("show the model; fragments with unsent steps:", list(effect.unsent)), adaptive::Done{};
    }
    void on(const adaptive::Reset &effect) { write("reset", list(effect.fragments)); }
    void on(const adaptive::SkipTo &effect) { write("skip to step ", facts_.step = effect.step); }
    void on(const adaptive::Announce &effect) { write("announce sync ", effect.sync); }
    static void on(const adaptive::AskAhead &) {}
    static void on(const adaptive::CheckInterrupt &) {}
    static void on(const adaptive::ReportPlan &) {}
    void on(const adaptive::ReportLoss &effect) {
        write("LOST: steps ", effect.first, " to ", effect.last, name(effect.cause, {", left out", ", reset", ", left"}));
    }
    void on(adaptive::Warning effect) { write("warn of ", name(effect, {"steps after the end", "a missed evaluation"})); }

    adaptive::AdaptiveSchedule schedule_;
    adaptive::Facts facts_;
    adaptive::Launch launched_;
    Line line_{""}, average_{""};
};

class Fixed final : public Player {
public:
    void play(const Line &line) override {
        using namespace fixed;
        line_ = line;
        if (line.verb == "join") {
            pcclTrainerConfig_t config{};
            set_defaults(config, line.has("async")       ? pcclMethodAsyncDiLoCo
                                 : line.has("fragments") ? pcclMethodStreamingDiLoCo
                                                         : pcclMethodDiLoCo);
            for (const auto &[word, field] : {std::pair("every", &config.sync_every),
                                              {"fragments", &config.fragments},
                                              {"overlap", &config.overlap_steps},
                                              {"quorum", &config.quorum}})
                *field = static_cast<std::uint32_t>(line.get(word, *field));
            counters_ = {.inner_steps = line.get("step")};
            schedule_.emplace(config, counters_);
            run(Synchronized{Synchronized::Role::newcomer});
        } else {
            const std::map<std::string, Input> plain{
                {"step", InnerStep{line.has("ends")}}, {"grace", GraceExpired{}}, {"finish", Finish{}}, {"enter", Enter{}}};
            for (std::uint64_t i = 0; i < line.get("times", 1); ++i)
                run(plain.at(line.verb));
        }
        write("= step ", counters_.inner_steps, ", pending: ", schedule_->pending().size());
    }

private:
    using Input = fixed::Input;

    void run(const Input &input) {
        const auto feed = [this](const Input &next) {
            fixed::Effects effects;
            schedule_->step({}, next, effects);
            return effects;
        };
        EXPECT_TRUE(drive<Input>(input, fixed::Failed{}, feed, [this](const auto &effect, std::optional<Input> &answer) {
            answer = this->on(effect);
            return Status{};
        }));
    }
    Input note(const auto &...parts) { return write(counters_.inner_steps, ": ", parts...), fixed::Done{}; }

    Input on(const fixed::Admit &effect) {
        note(name(effect.point, {"look for newcomers", "admit them", "admit before the launch", "admit after the launch"}));
        return fixed::Admitted{line_.has("newcomer") ? Admission::Decision::regroup : Admission::Decision::not_needed};
    }
    Input on(const fixed::Apply &) {
        const std::size_t fragment = schedule_->pending().front().fragment;
        run(fixed::Collected{});
        return note("apply fragment ", fragment);
    }
    Input on(const fixed::EndDelayedRound &) {
        return note("end the round"), schedule_->pending().empty() ? fixed::Done{} : on(fixed::Apply{});
    }
    Input on(const fixed::Launch &effect) {
        const bool is_late = line_.verb == "grace";
        note("launch fragment ", effect.fragment,
             is_late || effect.enters ? " without a contribution" : ", steps: " + std::to_string(effect.steps),
             effect.is_very_last ? ", as the last" : "");
        return fixed::Launched{!is_late};
    }
    Input on(const fixed::AskForEnd &effect) {
        return note("ask whether the run has ended at step ", effect.step), fixed::EndKnown{!line_.has("early")};
    }
    Input on(const fixed::AskAhead &) { return note("ask ahead"); }
    Input on(const fixed::BeginLastRound &) { return note("begin a last round"); }
    Input on(const fixed::AwaitOthers &) { return note("await the others"), fixed::OthersKnown{line_.has("early")}; }

    Counters counters_;
    std::optional<fixed::FixedSchedule> schedule_;
    Line line_{""};
};

TEST(Schedules, TranscriptsAreUnchanged) {
    int files = 0;
    for (const auto &file : std::filesystem::directory_iterator(PCCL_TRANSCRIPTS)) {
        if (file.path().extension() != ".txt") continue;
        ++files;
        Adaptive adaptive;
        Fixed fixed;
        Player &player = file.path().stem().string().starts_with("adaptive") ? static_cast<Player &>(adaptive) : fixed;
        std::stringstream written;
        written << std::ifstream(file.path()).rdbuf();
        for (std::string text; std::getline(written, text);) {
            if (text.starts_with(' ')) continue;
            player.out << text << '\n';
            if (!text.empty() && !text.starts_with('#')) player.play(Line(text));
        }
        if (std::getenv("PCCL_SIM_REGENERATE"))
            std::ofstream(file.path()) << player.out.str();
        else
            EXPECT_EQ(player.out.str(), written.str()) << file.path();
    }
    EXPECT_GT(files, 0);
}

TEST(Schedules, InputOutOfOrderBreaksAnInvariant) {
    const bool aborted = aborts_on_broken_invariants();
    abort_on_broken_invariants(false);
    using Inputs = std::vector<adaptive::Input>;
    for (const Inputs &inputs :
         {Inputs{adaptive::AverageArrived{}}, Inputs{adaptive::Applied{}}, Inputs{adaptive::Done{}},
          Inputs{adaptive::Finish{}, adaptive::InnerStep{}}, Inputs{adaptive::Finish{}, adaptive::Launched{}}}) {
        adaptive::AdaptiveSchedule schedule;
        adaptive::Effects effects;
        if (inputs.size() > 1) schedule.step({}, inputs.front(), effects);
        EXPECT_THROW(schedule.step({}, inputs.back(), effects), BrokenInvariant);
    }
    pcclTrainerConfig_t config{};
    set_defaults(config, pcclMethodDiLoCo);
    for (const fixed::Input &input : std::vector<fixed::Input>{fixed::Done{}, fixed::Launched{}, fixed::Collected{}}) {
        Counters counters;
        fixed::Effects effects;
        EXPECT_THROW(fixed::FixedSchedule(config, counters).step({}, input, effects), BrokenInvariant);
    }
    abort_on_broken_invariants(aborted);
}

}  // namespace
}  // namespace pccl::train::transcripts
