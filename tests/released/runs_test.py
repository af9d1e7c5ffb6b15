"""Compares a sample of training programs with the releases' results, and shows that the comparison can fail."""

import unittest

import run_choices
import run_differences
import runs
from guard_case import BUILD, GuardCase
from release import HERE

THIRD, FOURTH, FIFTH, SIXTH = (runs.recorded(HERE / commit) for commit in ("c5ed40f", "6a69657", "272259f", "0de4f35"))
SAMPLE = runs.names(run_choices.SEEDS_IN_SAMPLE)


class Holds(GuardCase):
    def test_sample_of_programs(self):
        if found := list(runs.all_breaks(BUILD, SAMPLE)):
            self.fail("\n".join(["", *found, "docs/internals/releases.md describes how to list an intended difference"]))


class CanFail(GuardCase):
    def test_sample_finds_the_breaks_of_6a69657(self):
        found = runs.compare("c5ed40f", THIRD, {name: FOURTH[name] for name in SAMPLE if name in FOURTH})
        expected = {
            ("frozen=held", "first bytes"),
            ("frozen=held second=newcomer resume=c5ed40f", "error"),
            ("scheduler=nested second=newcomer", "second rates"),
            ("scheduler=cosine second=own_rate", "second rates"),
            ("scheduler=cosine second=own_rate", "first model"),
            ("second=shorter", "error"),
            ("second=trainer", "error"),
            ("vary_data=no resume=c5ed40f", "first batches"),
            ("entrance=transformers vary_data=no second=newcomer", "second batches"),
            ("entrance=lightning loader=ordered vary_data=no second=newcomer", "second batches"),
            ("loader=growing", "second batches"),
        }
        self.assertEqual(expected - {tuple(sentence.split(": ")[:2]) for sentence in found}, set())

    def test_sample_finds_the_breaks_of_272259f(self):
        sample = {name: FIFTH[name] for name in SAMPLE if name in FIFTH}
        expected = {
            ("entrance=trainer second=newcomer rounds=long loop=nested", "first rounds"),
            ("entrance=trainer second=newcomer rounds=long loop=nested", "second rounds"),
            ("entrance=lightning loader=stream vary_data=no resume=own workers=one", "first rows"),
            ("entrance=hook scheduler=table second=newcomer", "error"),
            ("entrance=transformers stop=preempted", "first last step"),
        }
        self.assertLessEqual(expected, {tuple(sentence.split(": ")[:2]) for sentence in runs.compare("6a69657", FOURTH, sample)})

    def test_comparison_finds_the_break_of_0de4f35(self):
        programs = {sentence.split(": ")[0] for sentence in runs.compare("272259f", FIFTH, SIXTH)}
        self.assertEqual(programs, {"entrance=transformers stop=early", "entrance=lightning stop=early"})

    def test_cut_epochs_excuse_no_other_difference(self):
        name = "entrance=lightning scheduler=cosine method=AutoDiLoCo"
        first, second = SIXTH[name]["batches"]
        self.assert_finds(
            runs.compare("272259f", FIFTH, {name: SIXTH[name] | {"batches": [first[::-1], second]}}), "first batches"
        )
        other_model = FIFTH[name] | {"model": SIXTH[name]["model"]}
        self.assert_finds(runs.compare("272259f", FIFTH, {name: other_model}), "first model", "second model")

    def test_nested_loops_must_end_with_one_model(self):
        name = "second=newcomer rounds=long loop=nested"
        apart = FIFTH[name] | {"model": [FIFTH[name]["model"][0], FOURTH[name]["model"][1]]}
        self.assert_finds(runs.compare("272259f", FIFTH, {name: apart}), "different models after the same rounds")

    def test_other_ending_is_found(self):
        now = {"second=newcomer stop=exception": FIFTH["second=newcomer stop=exit"]}
        self.assert_finds(runs.compare("272259f", FIFTH, now), "second ending")

    def test_corrected_refusal_cannot_return(self):
        self.assert_finds(runs.compare("6a69657", FOURTH, {"second=shorter": FOURTH["second=shorter"]}), "error: ValueError")

    def test_peers_that_end_apart_are_found(self):
        name = "optimizer=outside"
        self.assert_finds(runs.compare("6a69657", FOURTH, {name: THIRD[name]}), "different models", "first model", "second model")

    def test_every_choice_and_difference_has_a_program(self):
        programs = [run_choices.program_of(name) for name in runs.names(run_choices.SEEDS)]
        for choice, values in run_choices.CHOICES.items():
            self.assertLessEqual(set(values), {getattr(program, choice) for program in programs})
        for _, wrong_result, _, applies in run_differences.INTENDED + run_differences.KNOWN_BREAKS:
            self.assertTrue(any(map(applies, programs)), wrong_result)


if __name__ == "__main__":
    unittest.main()
