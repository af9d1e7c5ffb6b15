"""C programs of a release. sources.tar.gz has its headers and examples/hello; programs-c.txt can have more programs.

The source of each must compile with today's headers. Its binary, compiled with the headers of the release, must run with today's
library: two peers are started as `program MASTER 3`, and end with status 0.
"""

import gzip
import io
import pathlib
import subprocess
import tarfile

from release import LIMIT_S, read_programs, run, scratch, started

ARCHIVE = "sources.tar.gz"
SONAME = "libpccl.so.2"
STEPS = 3


def record(build, release):
    paths = [*(build.source / "include").rglob("*.h"), *(build.source / "examples/hello").glob("*.c")]
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for path in sorted(paths):
            entry = tarfile.TarInfo(path.relative_to(build.source).as_posix())  # without an owner and a time
            entry.size = path.stat().st_size
            archive.addfile(entry, io.BytesIO(path.read_bytes()))
    (release / ARCHIVE).write_bytes(gzip.compress(packed.getvalue(), mtime=0))


def unpack(release, folder):
    """Returns the programs."""
    with tarfile.open(release / ARCHIVE) as archive:
        files = {entry.name: archive.extractfile(entry).read().decode() for entry in archive}
    for name, text in (files | read_programs(release / "programs-c.txt")).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return sorted(path.relative_to(folder) for path in folder.rglob("*.c"))


def failures_of_two_peers(build, binary):
    with build.master() as master:
        words = (binary, master.address, STEPS)
        with started(*words, stderr=subprocess.STDOUT) as first, started(*words, stderr=subprocess.STDOUT) as second:
            outputs = {peer: peer.communicate(timeout=LIMIT_S)[0] for peer in (first, second)}
    return [output for peer, output in outputs.items() if peer.returncode != 0 or f"step {STEPS}: 2 peers" not in output]


def breaks(build, release):
    libraries = build.folder / "lib"
    with scratch() as folder:
        for program in unpack(release, folder):
            binary = folder / pathlib.Path(program).stem
            today = run(build.cc, "-Wall", "-Werror", "-fsyntax-only", f"-I{build.source / 'include'}", program, cwd=folder)
            if today.returncode != 0:
                yield f"{program} does not compile:\n{today.stdout}"
            linked = run(build.cc, "-Iinclude", program, libraries / SONAME, f"-Wl,-rpath,{libraries}", "-o", binary, cwd=folder)
            if linked.returncode != 0:
                yield f"{program} does not link with {SONAME}:\n{linked.stdout}"
            elif failures := failures_of_two_peers(build, binary):
                yield f"the binary of {program} fails:\n{failures[0]}"
