"""How two results of a program are compared, and the lists of the intended differences and of the known breaks."""

from release import is_close
from run_choices import PARTICIPANTS

BYTES_IN_ALL, BYTES_IN_A_ROUND = 64 << 10, 256  # by which today's build can exceed a release
STEPS_OF_EPOCH = 7
BATCHES_OF_STREAM = 8  # in an epoch, at most
# aspect: (relative tolerance, absolute tolerance). PyTorch's last bits depend on the processor.
TOLERANCES = {"steps": (0, 0), "batches": (0, 0), "rates": (1e-9, 1e-12), "model": (1e-5, 1e-5)}
MODELS = ("first model", "second model")
FIRST_DATA, SECOND_DATA, SECOND_RATES = ((aspect, *MODELS) for aspect in ("first batches", "second batches", "second rates"))
BYTES, ROUNDS, ROWS = ((f"first {aspect}", f"second {aspect}") for aspect in ("bytes", "rounds", "rows"))
SECOND_STEPS = ("second steps", *SECOND_DATA, *SECOND_RATES)
LENGTHS = ("first steps", "first batches", "first rates", "first last step", "second last step")
ENDLESS = ("counting", "drawing", "growing")
RANDOM = ("shuffled", "seeded", "drawing", "growing")

# (releases, their wrong result, the aspects that can differ, the programs). With "success", today's build must not fail.
INTENDED = [
    ("c5ed40f", "unfreezing a parameter ended the program", ["success"],
     lambda p: p.frozen in ("early", "late")),
    ("c5ed40f", "a newcomer failed on a loader without a length", ["success"],
     lambda p: p.newcomer == "transformers" and p.loader in ("iterable", *ENDLESS)),
    ("c5ed40f", "parameters outside the module drifted apart", MODELS,
     lambda p: p.optimizer == "outside"),
    ("c5ed40f", "a peer's place in the data cut the program's batches", SECOND_DATA,
     lambda p: p.second_varies and p.loader in ("distributed", "iterable")),
    ("c5ed40f", "all peers had the same batches of an endless sampler", SECOND_DATA,
     lambda p: p.second_varies and p.loader == "counting"),
    ("c5ed40f", "the first peer drew other batches than the program alone", FIRST_DATA,
     lambda p: p.entrance == "lightning" and p.loader in RANDOM and p.resume != "c5ed40f"),
    ("c5ed40f", "a peer with vary_data=False drew other batches than the program alone", SECOND_DATA,
     lambda p: p.entrance == "lightning" and p.loader in RANDOM and p.resume != "c5ed40f" and p.own_data
     and (not p.newcomer or p.loader == "seeded")),
    ("c5ed40f", "a newcomer began an endless sampler again", SECOND_DATA,
     lambda p: p.newcomer == "lightning" and p.loader in ENDLESS),
    ("c5ed40f", "a resumed peer began an endless sampler again", FIRST_DATA + SECOND_DATA,
     lambda p: p.entrance == "lightning" and p.loader in ENDLESS and p.resume != "no"),
    ("6a69657", "frozen parameters had an outer state, and travelled; without one, their first round is a plain mean", MODELS,
     lambda p: p.frozen in ("early", "late")),
    ("c5ed40f 6a69657", "with vary_data=False, a newcomer's batches() began the data again", SECOND_DATA,
     lambda p: p.own_data and p.newcomer == "participant" and p.loader not in ("iterable", *ENDLESS)),
    ("6a69657", "with vary_data=False, a callback's newcomer began the data again", SECOND_DATA,
     lambda p: p.own_data and p.newcomer in ("transformers", "lightning")),
    ("6a69657", "with vary_data=False, a resumed peer began its epoch again", FIRST_DATA + SECOND_DATA,
     lambda p: p.own_data and p.entrance == "lightning" and p.resume != "no"),
    ("6a69657", "a random endless sampler was read far ahead of the program's state", SECOND_DATA,
     lambda p: p.second_varies and p.loader in ("drawing", "growing")),
    ("6a69657", "a newcomer lost its own rate", SECOND_RATES,
     lambda p: p.newcomer in PARTICIPANTS and p.second == "own_rate"),
    ("6a69657", "a newcomer's inner scheduler began at step 0", SECOND_RATES,
     lambda p: p.newcomer in PARTICIPANTS and p.scheduler == "nested" and p.resume == "no"),
    ("6a69657", "a peer with fewer steps was refused", ["success"],
     lambda p: p.newcomer in PARTICIPANTS and p.second == "shorter"),
    ("6a69657", "plain trainers and participants refused each other", ["success"],
     lambda p: "trainer" in (p.entrance, p.second) and p.second in ("trainer", "participant")),
    ("6a69657", "a peer that started with the others missed the whole first round", BYTES + SECOND_STEPS,
     lambda p: p.joins_first_long_round),
    ("6a69657", "such a peer missed that round; now its nested loops pass the end, and `finish` discards those steps",
     ["second last step"], lambda p: p.joins_first_long_round and p.loop == "nested"),
    ("6a69657", "after an early stop, the other peer waited for `min_peers`", LENGTHS,
     lambda p: p.stop == "early" and not p.newcomer),
    ("272259f", "an admission within the first round counted as a round", BYTES + SECOND_STEPS + ROUNDS,
     lambda p: p.joins_first_long_round),
    ("272259f", "after such an admission, a loop that counts rounds ended too early", LENGTHS,
     lambda p: p.joins_first_long_round and p.loop != "steps"),
    ("272259f", "a resumed loader's workers skipped batches in every epoch", FIRST_DATA + SECOND_DATA + ROWS,
     lambda p: p.own_data and p.entrance == "lightning" and p.loader == "stream" and p.workers != "no" and p.resume != "no"),
    ("272259f", "sync_training refused a scheduler with a large tensor", ["success"],
     lambda p: p.newcomer == "hook" and p.scheduler == "table"),
    ("272259f", "one preemption ended the other peer's training as a success", LENGTHS,
     lambda p: p.entrance == "transformers" and p.stop == "preempted" and not p.newcomer),
    ("6a69657 272259f", "a preempted peer lacked `left`, so its program exported an unfinished model", ["second ending"],
     lambda p: p.entrance == "transformers" and p.stop == "preempted"),
    ("0de4f35", "after a callback's own stop, the other peer trained on with fewer than `min_peers`", (*LENGTHS, "first model"),
     lambda p: p.entrance in ("transformers", "lightning") and p.stop == "early" and not p.newcomer),
    ("272259f", "a peer that skipped steps left the rest of each epoch unread", ["cut epochs"],
     lambda p: p.is_auto and p.entrance in ("transformers", "lightning") and p.loader not in ("iterable", "stream", *ENDLESS)),
]  # fmt: skip

# As INTENDED, with today's wrong result. The release was right. A row is removed when its break is mended.
KNOWN_BREAKS = []


def left_to_chance(program):
    """The aspects in which two runs of one build can differ."""
    if program.stop in ("early", "preempted") and not program.newcomer:  # the first peer can notice the departure a round later
        return (*BYTES, *SECOND_STEPS)
    return BYTES if program.is_auto or program.stop != "no" else ()


def ends_apart(result):
    """Whether the peers end at one step with different models."""
    return "error" not in result and result["steps"][0][-1:] == result["steps"][1][-1:] and not is_close(*result["model"], 0)


def differences(then, now):
    """Yields (aspect, details). Fewer bytes and other words in an error are no differences."""
    if "error" in now:
        if now["error"].partition(":")[0] != then.get("error", "").partition(":")[0]:
            yield "error", now["error"]
        return
    if ends_apart(now) and not ends_apart(then):
        yield "end", f"the peers have different models: {now['model']}"
    if "error" in then:
        yield "success", f"the release has failed with {then['error']}"
        return
    for rank, peer in enumerate(("first", "second")):
        if (old := then["steps"][rank][-1:]) != (new := now["steps"][rank][-1:]):
            yield f"{peer} last step", f"{new} instead of {old}"
        for aspect in ("ending", "rounds"):
            if aspect in then and (old := then[aspect][rank]) != (new := now[aspect][rank]):
                yield f"{peer} {aspect}", f"{new} instead of {old}"
        for aspect, tolerances in TOLERANCES.items():
            if not is_close(old := then[aspect][rank], new := now[aspect][rank], *tolerances):
                same = [is_close(*pair, *tolerances) for pair in zip(old, new, strict=False)]
                at = [*same, False].index(False)
                yield f"{peer} {aspect}", f"from entry {at} on, {new[at : at + 3]} instead of {old[at : at + 3]}"
        old, new = then["bytes"][rank], now["bytes"][rank]
        # Entry 0 has the joins and the end. Rounds are not paired, because one more can begin while a peer leaves.
        if sum(new) > sum(old) + BYTES_IN_ALL or max(new[1:], default=0) > max(old[1:], default=0) + BYTES_IN_A_ROUND:
            yield f"{peer} bytes", f"{list(filter(None, new))} instead of {list(filter(None, old))}"


def lost_rows(program, then, now):
    """Wherever a stream has resumed, its later epochs must be whole."""
    if program.loader != "stream" or "error" in then | now:
        return
    for aspect, *both in zip(ROWS, then["batches"], now["batches"], strict=True):
        old, new = ({row for batch in batches[-BATCHES_OF_STREAM:] for row in batch} for batches in both)
        if min(map(len, both)) >= 2 * BATCHES_OF_STREAM and old - new:
            yield aspect, f"the last epoch lacks {sorted(old - new)}"


def after_cut_epochs(then, now):
    """The aspects that follow if a peer continues its cut epochs. Its first epoch and the sizes of its batches must stay."""
    for aspects, steps, old, new in zip((FIRST_DATA, SECOND_DATA), then["steps"], then["batches"], now["batches"], strict=True):
        uncut = sum(step < STEPS_OF_EPOCH for step in steps)
        if old != new and old[:uncut] == new[:uncut] and list(map(len, old)) == list(map(len, new)):
            yield from aspects


def rows_for(table, commit, program):
    return [(text, aspects) for releases, text, aspects, applies in table if commit in releases and applies(program)]


def known(commit, program, then, now):
    found = dict(differences(then, now))
    return [text for text, aspects in rows_for(KNOWN_BREAKS, commit, program) if found.keys() & aspects]


def unintended(commit, program, then, now):
    allowed = {aspect for _, aspects in rows_for(INTENDED + KNOWN_BREAKS, commit, program) for aspect in aspects}
    allowed.update(left_to_chance(program))
    if "cut epochs" in allowed and "error" not in then | now:
        allowed.update(after_cut_epochs(then, now))
    if "success" in allowed and "error" in now:
        return [f"error: {now['error']}"]
    found = [*differences(then, now), *lost_rows(program, then, now)]
    if program.loop == "nested" and "error" not in now and not is_close(*now["model"], 0):
        found.append(("end", f"the peers have different models after the same rounds: {now['model']}"))
    return [f"{aspect}: {details}" for aspect, details in found if aspect not in allowed]
