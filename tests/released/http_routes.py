"""The routes of the status page. http-routes.txt has the answer of an idle master to each: METHOD PATH STATUS MEDIA-TYPE."""

import contextlib
import http.client
import re

from release import LIMIT_S, read_list, write_list

LIST = "http-routes.txt"


@contextlib.contextmanager
def response_to(master, method, path):
    body = "{}" if method == "POST" else None
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", master.http_port, timeout=LIMIT_S)) as connection:
        connection.request(method, path, body, {"Content-Type": "application/json"} if body else {})
        with connection.getresponse() as response:
            yield response


def answer(master, method, path):
    with response_to(master, method, path) as response:
        return f"{method} {path} {response.status} {response.headers.get_content_type()}"


def record(build, release):
    source = (build.source / "tools/status/service.cc").read_text()
    constants = dict(re.findall(r'(k\w+) = "(/[^"]*)"', source))
    routes = re.findall(r'server_->(Get|Post)\("?([\w/]+)', source)
    with build.master() as master:
        write_list(release / LIST, [answer(master, method.upper(), constants.get(path, path)) for method, path in routes])


def breaks(build, release):
    with build.master() as master:
        for then in read_list(release / LIST):
            if (now := answer(master, *then.split()[:2])) != then:
                yield f"the master answers '{now}' instead of '{then}'"
