"""Uses the wheels with glibc 2.28, which is the oldest that they promise: a peer on x86-64 and one on 64-bit ARM, which QEMU emulates, average
with each other, and must hold the same bits.

    wheels_test.py [--build DIR]     needs the wheels of `make wheel`, micromamba and qemu-aarch64-static
"""

import argparse
import pathlib
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
from processes import Child  # noqa: E402

HERE = pathlib.Path(__file__).resolve().parent
GLIBC = "2.28"
PEERS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}


def run(*command, **options):
    return subprocess.run([*map(str, command)], check=True, **options)


def python_of(build, processor):
    """The interpreter of that processor, and the command that starts it with the old glibc."""
    folder = build / "conda" / f"interpreter-{processor}"
    if not (folder / "conda-meta").is_dir():
        run("micromamba", "create", "--yes", "--quiet", "--prefix", folder, "--platform", PEERS[processor], "--override-channels",
            "--channel", "conda-forge", f"python={sys.version_info.major}.{sys.version_info.minor}", "libstdcxx")
    system = build / "conda/tools" / f"{processor}-conda-linux-gnu/sysroot"
    python = folder / "bin/python3"
    if processor == "aarch64":
        return ["qemu-aarch64-static", "-L", system, "-E", f"LD_LIBRARY_PATH={folder}/lib", python]
    libraries = f"{system}/lib64:{system}/usr/lib64:{folder}/lib"
    return [system / "lib64/ld-linux-x86-64.so.2", "--library-path", libraries, python]


def install(wheels, processor, folder):
    [wheel] = wheels.glob(f"*-abi3-*{processor}.whl")
    platform = wheel.stem.rpartition("-")[2].partition(".")[0]  # pip accepts those of older glibc, except with --platform
    run(sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps", "--only-binary=:all:",
        "--platform", platform, "--target", folder, wheel)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, default=HERE.parent.parent / "build")
    build = parser.parse_args().build.resolve()
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        peers = []
        try:
            for processor in PEERS:
                install(build / "wheels", processor, folder / processor)
                command = [*python_of(build, processor), HERE / "wheels_peer.py", folder / "join", len(PEERS)]
                peers.append(Child(command, env={"PYTHONPATH": str(folder / processor), "PATH": "/usr/bin:/bin"},
                                   stdout=subprocess.PIPE, stderr=None).process)
            answers = [(peer.communicate(timeout=300)[0].strip(), peer.returncode) for peer in peers]
        finally:
            for peer in peers:
                peer.kill()
    for processor, (out, status) in zip(PEERS, answers):
        print(f"{processor}: exit status {status}\n{out}")
    results = [out.splitlines()[1:] for out, _ in answers]
    good = all(status == 0 and out.startswith(f"{processor} glibc {GLIBC}") for processor, (out, status) in zip(PEERS, answers))
    return 0 if good and len(results[0]) > 1 and results[0] == results[1] else 1


if __name__ == "__main__":
    sys.exit(main())
