#!/usr/bin/env python3
"""Checks the manifests of examples/kubernetes against the schemas of Kubernetes, and their commands against the programs' options."""

import argparse
import pathlib
import subprocess
import sys

import kubernetes_validate
import yaml

FOLDER = pathlib.Path(__file__).resolve().parents[2] / "examples/kubernetes"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=pathlib.Path, default="build")
    build = parser.parse_args().build
    for file in sorted(FOLDER.glob("*.yaml")):
        for manifest in yaml.safe_load_all(file.read_text()):
            kubernetes_validate.validate(manifest, "1.31", strict=True)
            print(f"{file.name}: {manifest['kind']} {manifest['metadata']['name']} is valid")
            if manifest["kind"] not in ("StatefulSet", "Job"):
                continue
            for container in manifest["spec"]["template"]["spec"]["containers"]:
                program, *options = container["command"]
                known = subprocess.run([build / "bin" / program, "--help"], capture_output=True, text=True, check=True).stdout
                if unknown := [option for option in options if option.startswith("--") and option not in known]:
                    sys.exit(f"{file.name}: {program} has no option {', '.join(unknown)}")


if __name__ == "__main__":
    main()
