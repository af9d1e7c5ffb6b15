"""Runs training programs with two peers, and compares their steps, batches, rates, bytes, errors and models with the releases'.

    build/venv/bin/python tests/released/runs.py [--all [--build-releases]] [--only WORDS]
    build/venv/bin/python tests/released/runs.py --record COMMIT

A release's runs*.tar.xz have its results and its checkpoints.
run_differences.py lists the intended differences and the known breaks.
"""

import argparse
import json
import os
import sys
import tarfile

import run_choices
import seals
from release import HERE, Build, output_of, pack, private_environment, releases, scratch, unpack
from run_differences import known, unintended

sys.path.append(str(HERE.parents[1] / "bench"))
from against_release import build_release  # noqa: E402

ARCHIVE, ARCHIVES, RESULTS = "runs.tar.xz", "runs*.tar.xz", "results.json"


def recorded_releases():
    return [release for release in releases() if (release / ARCHIVE).exists()]


def names(seeds):
    """A program that has failed with a release has left no checkpoint to resume from."""
    results = {release.name: recorded(release) for release in recorded_releases()}

    def has_checkpoint(name):
        source = run_choices.program_of(name).resume
        return source not in results or "model" in results[source].get(name.replace(source, "own"), {})

    return list(filter(has_checkpoint, run_choices.names(seeds, results)))


def recorded(release):
    results = {}
    for path in release.glob(ARCHIVES):
        with tarfile.open(path) as archive:
            results |= json.load(archive.extractfile(RESULTS))
    return results


def own_programs(commit, programs):
    """The programs that a release runs, without the checkpoints of any other."""
    own = [name for name in programs if run_choices.program_of(name).resume in ("no", "own")]
    return [name for name in own if run_choices.is_for(commit, name)]


def results_of(build_folder, programs, home):
    """Runs the programs in the new folder `home`."""
    home.mkdir()
    for release in recorded_releases():
        for path in release.glob(ARCHIVES):
            unpack(path, home / release.name)
    environment = dict(os.environ, PYTHONPATH=str(build_folder / "python"))
    log = output_of(sys.executable, "-B", HERE / "run_pairs.py", home, *programs, env=environment, timeout=None)
    (home / "log").write_text(log)
    return json.loads((home / RESULTS).read_text())


def record(build, release):
    """Adds an archive with the programs that the release has no results of."""
    results, number = recorded(release), len(list(release.glob(ARCHIVES))) + 1
    if not (programs := [name for name in own_programs(release.name, names(run_choices.SEEDS)) if name not in results]):
        return
    with scratch() as folder:
        results_of(build.folder, programs, home := folder / "runs")
        (home / "own").mkdir(exist_ok=True)
        (home / RESULTS).rename(home / "own" / RESULTS)
        for file in list(home.glob("own/**/training_args.bin")):  # a pickle that resuming does not read
            file.unlink()
        pack(home / "own", release / (ARCHIVE if number == 1 else f"runs-{number}.tar.xz"))


def compare(commit, then, now, kind=unintended):
    """Yields a sentence for each break. A checkpoint of a release must continue as it does with that release."""
    for name, result in now.items():
        own = name.replace(f"resume={commit}", "resume=own")
        if own in then and run_choices.program_of(own).resume in ("no", "own"):
            yield from (f"{name}: {text}" for text in kind(commit, run_choices.program_of(name), then[own], result))


def breaks(build, release):
    if (release / ARCHIVE).exists():
        with scratch() as folder:
            now = results_of(build.folder, names(run_choices.SEEDS_IN_SAMPLE), folder / "runs")
        yield from compare(release.name, recorded(release), now)


def all_breaks(build, programs, builds_releases=False, log=None):
    """As `breaks`, with one run of today's build for all releases. It prints the known breaks."""
    with scratch() as folder:
        now = results_of(build.folder, programs, folder / "today")
        if log:
            log.write((folder / "today/log").read_text())
        for release in recorded_releases():
            then = recorded(release)
            if builds_releases:
                own = own_programs(release.name, programs)
                then = results_of(build_release(release.name, build.folder), own, folder / release.name)
            for sentence in compare(release.name, then, now, known):
                print(f"known break of {release.name}: {sentence}")
            yield from (f"{release.name}: {sentence}" for sentence in compare(release.name, then, now))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--all", action="store_true", help="all programs instead of the sample")
    parser.add_argument("--only", default="", metavar="WORDS", help="the programs whose names have all these words")
    parser.add_argument("--build-releases", action="store_true", help="build and run the releases, instead of reading results")
    parser.add_argument("--log", action="store_true", help="print the output of today's peers")
    commits = [release.name for release in recorded_releases()]
    parser.add_argument("--record", choices=commits, help="build this release, and record the programs that it has no results of")
    options = parser.parse_args()
    if options.record:
        folder = build_release(options.record, Build.from_environment().folder)
        with private_environment():
            record(Build(folder.parent, folder), HERE / options.record)
        seals.seal_new_files(HERE)
        return 0
    programs = names(run_choices.SEEDS if options.all else run_choices.SEEDS_IN_SAMPLE)
    if not (programs := [name for name in programs if set(options.only.split()) <= set(name.split())]):
        parser.error(f"no program has the words '{options.only}'. Try --all, or see run_choices.py")
    with private_environment():
        found = list(all_breaks(Build.from_environment(), programs, options.build_releases, options.log and sys.stdout))
    print(*found, f"{len(programs)} programs, {len(found)} unintended differences", sep="\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
