"""The programs in programs-python.txt of a release. They run in this process, so that PyTorch is imported once."""

import traceback
import warnings

from release import read_programs


def breaks(build, release):
    for title, source in read_programs(release / "programs-python.txt").items():
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")  # an old name may warn
                exec(compile(source, title, "exec"), {"__name__": "__main__"})
        except Exception:
            yield f"the program '{title}' fails:\n{traceback.format_exc()}"
