// See train/methods/outer/fault_reports.h.
#include "train/methods/outer/fault_reports.h"

#include <string>

#include <pccl/extend.h>

#include "base/arguments.h"
#include "base/trainer_tags.h"
#include "base/units.h"

namespace pccl::train {

/// Counts and logs contributions and averages that are not finite. All members have the same information.
Status FaultReports::note_contributions(const Fragment &fragment, const Average &average, bool is_missed) {
    reporter_.status().left_out = average.own_left_out || average.outliers.own;
    using Flaw = TrainingReport::Flaw;
    const Flaw flaw = average.own_left_out ? Flaw::not_finite : average.outliers.own ? Flaw::outlier : Flaw::none;
    reporter_.meter().average(collectives_.clock().now(), flaw, is_missed);
    if (average.step_overflow != kAllFinite) return note_step_overflow(fragment, average.step_overflow);
    const bool overflows = average.overflow != kAllFinite;
    if (average.left_out == 0 && !overflows) return {};
    if (average.nothing) reporter_.meter().void_average();
    std::string words;
    std::uint64_t peer = 0;
    std::size_t element = average.overflow;
    if (average.left_out != 0) {
        peer = average.non_finite.peer();
        element = average.non_finite.element();
        words = "the contribution of peer " + std::to_string(peer) +
                (average.own_left_out && peer == collectives_.self() ? " (this one)" : "") +
                " is not finite: " + model_.words_of(fragment, element) + " is infinite or not a number. ";
        if (average.left_out > 1)
            words += "In total, " + std::to_string(average.left_out) + " contributions are not finite" +
                     (average.own_left_out && peer != collectives_.self() ? ", including this peer's. " : ". ");
        if (config_.non_finite == pcclNonFiniteFail)
            words += "The round fails because `non_finite` is pcclNonFiniteFail";
        else if (average.counted == 0)
            words += "No outer step is made";
        else
            words += "The average contains the other " + std::to_string(average.counted);
    } else {
        words = "the average is not finite although all contributions are: " + model_.words_of(fragment, element) +
                " overflows. No outer step is made";
    }
    reporter_.note_not_finite(peer, element < fragment.count ? place_in(fragment, element).parameter : SIZE_MAX, words);
    return config_.non_finite == pcclNonFiniteFail ? invalid(words) : Status{};
}

void FaultReports::note_outliers(const Fragment &fragment, const Outliers &outliers) {
    if (outliers.count == 0) return;
    ++reporter_.status().outlier_rounds;
    reporter_.status().outlier_peer = outliers.peer;
    reporter_.status().events |= PCCL_TRAINER_OUTLIER;
    if (outliers.own) collectives_.show(trainer_tags::kOutlierRounds, static_cast<double>(++own_outliers_));
    const bool is_named = outliers.peer == collectives_.self();
    std::string words = "the contribution of peer " + std::to_string(outliers.peer) + (is_named ? " (this one)" : "");
    if (model_.layout().fragments.size() > 1) words += " to fragment " + std::to_string(model_.index_of(fragment));
    const std::string fate = outliers.dropped == outliers.count ? "left out" : "clipped";
    if (outliers.count == 1) {
        words += " is " + fate + ": it is ";
    } else {
        words += " and " + std::to_string(outliers.count - 1) + " more are " + fate +
                 (outliers.own && !is_named ? ", including this peer's" : "") + ": they are up to ";
    }
    words += short_number(outliers.ratio) + " times as large as usual. Check the peer's learning rate, data and hardware";
    reporter_.warn("outlier", outliers.peer, words);
}

void FaultReports::note_agreement(const AutoRule &rule, const AverageMeasures &measures) {
    const std::size_t enough = 2 * model_.layout().fragments.size();
    if (alike_averages_ == enough) return;
    alike_averages_ = rule.are_alike(measures) ? alike_averages_ + 1 : 0;
    if (alike_averages_ != enough) return;
    pcclLogWarning("all peers make the same steps, so more machines gain nothing. They probably train on the same batches. Give "
                   "each peer its own order of the data; in Python, `Participant.stream` is a seed for that");
}

/// The state and the average are bit-identical at all members, so all members call this.
Status FaultReports::note_step_overflow(const Fragment &fragment, std::size_t element) {
    const std::string words =
        "the outer step is not finite although the average is: " + model_.words_of(fragment, element) +
        " or its momentum overflows. The step is not applied. Use a smaller outer_learning_rate or outer_momentum";
    reporter_.meter().void_average();
    reporter_.note_not_finite(0, place_in(fragment, element).parameter, words);
    return config_.non_finite == pcclNonFiniteFail ? invalid(words) : Status{};
}

}  // namespace pccl::train
