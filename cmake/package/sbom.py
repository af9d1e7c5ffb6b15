#!/usr/bin/env python3
"""Writes the list of the software in the packages (SBOM) as a CycloneDX file: sbom.py BUILD. `make package` runs it.

The list has the Debian packages of this machine whose libraries the programs load, and those whose headers are compiled into them.
It also has the copy of libsodium that the packages contain.
"""

import pathlib
import re
import subprocess
import sys

from cyclonedx.model import Property
from cyclonedx.model.bom import Bom
from cyclonedx.model.component import Component, ComponentType
from cyclonedx.model.license import DisjunctiveLicense
from cyclonedx.output.json import JsonV1Dot6
from cyclonedx.validation.json import JsonStrictValidator
from cyclonedx.schema import SchemaVersion
from packageurl import PackageURL

# Libraries of headers, which no program loads.
COMPILED_IN = ["libasio-dev", "libcli11-dev", "libcpp-httplib-dev", "libspdlog-dev", "libxxhash-dev", "nlohmann-json3-dev"]


def output_of(*command):
    return subprocess.run([str(word) for word in command], check=True, capture_output=True, text=True).stdout


def owners(files):
    """The Debian packages that installed these files."""
    found = set()
    for file in files:
        # A package can have installed the library under /lib or under /usr/lib.
        for name in (file, file.removeprefix("/usr"), "/usr" + file):
            done = subprocess.run(["dpkg-query", "--search", name], capture_output=True, text=True, check=False)
            if done.returncode == 0:
                found.add(done.stdout.partition(": ")[0])
                break
        else:
            sys.exit(f"sbom.py: no Debian package has installed {file}")
    return found


def loaded_libraries(build):
    """The libraries that our libraries and programs load, except our own."""
    files = set()
    for program in [*build.glob("lib/libpccl*.so"), *(build / "bin" / name for name in ("pccl-master", "pccl-perf", "pccl-top"))]:
        files.update(path for path in re.findall(r"=> (/\S+)", output_of("ldd", program)) if not path.startswith(str(build)))
    return sorted(files)


def component(package, how):
    name = package.partition(":")[0]
    version, source = output_of("dpkg-query", "--show", "--showformat=${Version}\t${source:Package}\n", package).splitlines()[0].split("\t")
    return Component(type=ComponentType.LIBRARY, name=name, version=version, bom_ref=name,
                     purl=PackageURL("deb", "debian", name, version, {"upstream": source}),
                     properties=[Property(name="pccl:use", value=how)])


def sodium_in(cache: str) -> list[Component]:
    """The private copy of libsodium, if the build with this CMakeCache.txt has one."""
    entries = dict(re.findall(r"^PCCL_SODIUM_(VERSION|SOURCE):INTERNAL=(.*)$", cache, re.MULTILINE))
    if not entries:
        return []
    version = entries["VERSION"]
    properties = [Property(name="pccl:use", value="contained as libpccl_sodium.so"), Property(name="pccl:source", value=entries["SOURCE"])]
    return [Component(type=ComponentType.LIBRARY, name="libsodium", version=version, bom_ref="libsodium",
                      purl=PackageURL("generic", None, "libsodium", version), licenses=[DisjunctiveLicense(id="ISC")],
                      properties=properties)]


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    build = pathlib.Path(sys.argv[1]).resolve()
    cache = (build / "CMakeCache.txt").read_text()
    version = re.search(r"CMAKE_PROJECT_VERSION:STATIC=(\S+)", cache).group(1)
    ours = Component(type=ComponentType.LIBRARY, name="pccl", version=version, bom_ref="pccl", licenses=[DisjunctiveLicense(id="MIT")])
    bom = Bom()
    bom.metadata.component = ours
    parts = [component(package, "loaded at run time") for package in sorted(owners(loaded_libraries(build)))]
    parts += [component(package, "compiled in") for package in COMPILED_IN]
    parts += sodium_in(cache)
    charts = (pathlib.Path(__file__).parents[2] / "tools/status/third_party/dygraph.min.js").read_text().split(",", 1)[0].split()[-1]
    parts.append(Component(type=ComponentType.LIBRARY, name="dygraphs", version=charts, bom_ref="dygraphs",
                           purl=PackageURL("npm", None, "dygraphs", charts), properties=[Property(name="pccl:use", value="compiled in")]))
    for part in parts:
        bom.components.add(part)
    bom.register_dependency(ours, parts)
    text = JsonV1Dot6(bom).output_as_string(indent=1)
    if problem := JsonStrictValidator(SchemaVersion.V1_6).validate_str(text):
        sys.exit(f"sbom.py: the list is not valid CycloneDX: {problem}")
    out = build / "packages" / f"pccl-{version}.cdx.json"
    out.write_text(text + "\n")
    print(f"{out}: {len(parts)} libraries")


if __name__ == "__main__":
    main()
