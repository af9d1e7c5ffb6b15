"""Runs pccl-doctor with a master of its own, and requires a good report on the GPUs: doctor_check.py cuda|cpu.

With cuda, PyTorch must see the GPU, and the doctor's short training must pass too.
"""

import subprocess
import sys

import pccl


def main() -> None:
    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        doctor = subprocess.run(["pccl-doctor", "--master", master.join_string], stdout=subprocess.PIPE, text=True)
    print(doctor.stdout)
    assert doctor.returncode == 0
    assert "ok: GPU" in doctor.stdout
    assert "FAILED" not in doctor.stdout
    if sys.argv[1] == "cuda":
        assert "ok: two peers have the same bits on the GPU" in doctor.stdout


if __name__ == "__main__":
    main()
