"""Requests to S3 as botocore makes them, with scripted answers: those of unusual servers, too."""

import io
import os
import random
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from botocore.awsrequest import AWSResponse
from botocore.exceptions import EndpointConnectionError, SSLError
from urllib3.exceptions import ProtocolError

from taskq.backup import bucket, series
from taskq.backup.bucket import Bucket
from taskq.backup.file_format import END_SIZE
from taskq.backup.s3_service import ATTEMPTS, Service
from taskq.backup.store import StoreError
from taskq.limits import MIB

ENDPOINT = "http://localhost:9"
CONTENT = bytes(range(100))


class Body(io.BytesIO):
    """The body of an answer. With `breaks` the connection fails where it ends."""

    breaks = False

    def stream(self):
        yield self.read()

    def read(self, size=None):
        if (data := super().read(size)) or not self.breaks:
            return data
        raise ProtocolError("Connection broken")


def answer(body=b"", status=200, breaks=False, **headers):
    raw = Body(body.encode() if isinstance(body, str) else body)
    raw.breaks = breaks
    headers = {name.replace("_", "-"): str(value) for name, value in headers.items()}
    return AWSResponse(ENDPOINT, status, headers, raw)


def refusal(code, status=400):
    return answer(f"<Error><Code>{code}</Code><Message>No.</Message></Error>", status)


def begun():
    return [answer(status=404), answer("<R><UploadId>u</UploadId></R>")]


class Server:
    """Gives `answers` in order, in the place of the network."""

    def __init__(self):
        self.answers, self.requests = [], []

    def __call__(self, request, **_):
        self.requests.append(request)
        if isinstance(found := self.answers.pop(0), Exception):
            raise found
        return found


@pytest.fixture(scope="module", autouse=True)
def _environment():
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in {
            "ENDPOINT_URL": ENDPOINT,
            "EC2_METADATA_DISABLED": "true",
            "CONFIG_FILE": os.devnull,
            "SHARED_CREDENTIALS_FILE": os.devnull,
            "ACCESS_KEY_ID": "id",
            "SECRET_ACCESS_KEY": "secret",
            "REGION": "eu-north-1",
            "MAX_ATTEMPTS": "1",
        }.items():
            patch.setenv(f"AWS_{name}", value)
        yield


@pytest.fixture(scope="module")
def connected():
    service, server = Service("bucket"), Server()
    service._session.register("before-send", server)
    return Bucket(service, "p/"), server


@pytest.fixture
def store(connected):
    return connected[0]


@pytest.fixture
def server(connected):
    server = connected[1]
    server.answers, server.requests = [], []
    yield server
    assert server.answers == []


def write(store, *pieces):
    sink = store.create("a", overwrite=False)
    try:
        for piece in pieces:
            sink.write(piece)
        sink.commit()
    finally:
        sink.close()


@pytest.mark.parametrize("expected", [0, 2**30, 2**40])
def test_ten_thousand_parts_hold_the_largest_object_whatever_was_expected(expected):
    sizes = [bucket.part_size(number, expected) for number in range(1, 10_001)]
    assert sum(sizes) >= 5 * 2**40
    assert 5 * MIB <= min(sizes) <= max(8 * MIB, expected // 2000)
    assert max(sizes) <= 5 * 2**30
    assert sizes.count(sizes[0]) * sizes[0] >= 1.9 * expected


def test_parts_are_equal_and_have_only_what_all_servers_accept(store, server, monkeypatch):
    monkeypatch.setattr(bucket, "PART_SIZE_MIN", 40)
    parts = [answer(etag=number) for number in range(3)]
    server.answers = [*begun(), *parts, answer(status=404), answer("<R/>")]
    write(store, CONTENT[:5], CONTENT[5:90], CONTENT[90:])
    sent = server.requests[2:5]
    assert [one.body.read() for one in sent] == [CONTENT[:40], CONTENT[40:80], CONTENT[80:]]
    assert all("Content-MD5" in one.headers for one in sent)
    for one in server.requests:
        assert not [name for name in one.headers if "checksum" in name.lower()]
        assert urlsplit(one.url)[1:3] == ("localhost:9", "/bucket/p/a")
        assert b"/eu-north-1/s3/" in one.headers["Authorization"]
    assert server.requests[-1].headers["If-None-Match"] == b"*"


def test_credentials_for_writing_only_and_a_server_without_conditions(store, server):
    server.answers = [answer(status=403), begun()[1], answer(etag=1), answer(status=403)]
    server.answers += [refusal("NotImplemented", 501), answer("<R/>")]
    write(store, CONTENT)
    assert "If-None-Match" not in server.requests[-1].headers


@pytest.mark.parametrize("code", ["NoSuchUpload", "PreconditionFailed"])
def test_a_repeated_last_request_that_fails_is_no_failure(store, server, code):
    end = answer(CONTENT[-END_SIZE:], 206, content_length=END_SIZE)
    server.answers = [*begun(), answer(etag=1), answer(status=404), refusal(code), end]
    write(store, CONTENT)


def test_a_name_that_was_taken_meanwhile_is_not_overwritten(store, server):
    server.answers = [*begun(), answer(etag=1), answer(status=404), refusal("PreconditionFailed")]
    server.answers += [answer(bytes(END_SIZE), 206, content_length=END_SIZE), answer(status=204)]
    with pytest.raises(FileExistsError):
        write(store, CONTENT)
    assert server.requests[-1].method == "DELETE"


def test_a_server_that_is_something_else(store, server):
    server.answers = [answer(status=404), answer("<html/>")]
    with pytest.raises(StoreError, match="not that of an S3 server"):
        write(store, CONTENT)


def piece(start, stop, etag="1"):
    headers = {"content_range": f"bytes {start}-99/100"} if start else {}
    headers |= {"etag": etag, "content_length": 100 - start}
    return answer(CONTENT[start:stop], breaks=stop < 100, **headers)


def test_a_download_continues_for_as_long_as_it_makes_progress(store, server):
    server.answers = [piece(start, start + 10) for start in range(0, 100, 10)]
    assert store.open("a")[0].read() == CONTENT
    assert server.requests[-1].headers["Range"] == b"bytes=90-99"


@pytest.mark.parametrize(
    ("later", "text"),
    [
        (lambda: [piece(10, 100, etag="2")], "was replaced"),
        (lambda: [piece(0, 100)], "cannot send a part"),
        (lambda: [piece(10, 10) for _ in range(4)], "keeps breaking at byte 10"),
    ],
)
def test_a_download_that_cannot_continue(store, server, later, text):
    server.answers = [piece(0, 10), *later()]
    with pytest.raises(StoreError, match=text):
        store.open("a")[0].read()


def test_a_list_has_all_pages_and_nothing_from_below(store, server):
    def page(*keys, more=""):
        found = "".join(f"<Contents><Key>{key}</Key><Size>1</Size></Contents>" for key in keys)
        return answer(f"<R><EncodingType>url</EncodingType>{found}{more}</R>")

    more = "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>"
    server.answers = [page("p/a%2B%20.x", "p/b/c.x", more=more), page("p/d.x", "p/e.y")]
    assert store.sizes(".x") == {"a+ .x": 1, "d.x": 1}


def test_an_upload_is_abandoned_by_its_last_part_and_the_servers_clock(store, server):
    def parts(hour):
        return answer(f"<R><Part><LastModified>2001-01-01T{hour}:00:00Z</LastModified></Part></R>")

    begin = "<Initiated>2001-01-01T01:00:00Z</Initiated>"
    names = ("running", "killed", "ended", "foreign", "below/killed")
    found = [f"<Upload><Key>p/{one}</Key><UploadId>u</UploadId>{begin}</Upload>" for one in names]
    server.answers = [answer(f"<R>{''.join(found)}</R>", date="Mon, 01 Jan 2001 12:00:00 GMT")]
    server.answers += [parts("11"), parts("09"), answer(status=204), refusal("NoSuchUpload", 404)]
    store.remove_abandoned(lambda name: name != "foreign")
    (aborted,) = [one.url for one in server.requests if one.method == "DELETE"]
    assert "/p/killed?" in aborted


@pytest.mark.parametrize(
    ("reply", "advice"),
    [
        (refusal("AccessDenied", 403), "permission s3:DeleteObject"),
        (refusal("ExpiredToken"), "AWS_SESSION_TOKEN"),
        (answer("<html><body>Sorry</body></html>", 502), "Bad Gateway"),
        (SSLError(endpoint_url=ENDPOINT, error="unknown CA"), "AWS_CA_BUNDLE"),
        (EndpointConnectionError(endpoint_url=f"{ENDPOINT}/b?x"), ':9". Check AWS_ENDPOINT_URL'),
    ],
)
def test_errors_say_what_to_do(store, server, reply, advice):
    server.answers = [reply]
    with pytest.raises(StoreError, match=f"cannot delete s3://bucket/p/a: .*{advice}"):
        store.delete("a")


@pytest.mark.parametrize(
    ("name", "value", "advice"),
    [
        ("AWS_ACCESS_KEY_ID", "", "no credentials were found. Set AWS_ACCESS_KEY_ID"),
        ("AWS_PROFILE", "missing", "Check AWS_PROFILE"),
    ],
)
def test_errors_in_the_settings(monkeypatch, name, value, advice):
    monkeypatch.setenv(name, value)
    with pytest.raises(StoreError, match=advice):
        Bucket(Service("bucket"), "").delete("a")


@pytest.fixture
def retries(store, monkeypatch):
    """Turns on the default retries, and records their pauses and warnings instead of waiting."""
    recorded = SimpleNamespace(pauses=[], warnings=[])
    monkeypatch.delenv("AWS_MAX_ATTEMPTS")
    monkeypatch.setattr(store._service, "_clients", {})
    monkeypatch.setattr(store._service, "_warn", recorded.warnings.append)
    monkeypatch.setattr("botocore.endpoint.time", SimpleNamespace(sleep=recorded.pauses.append))
    state = random.getstate()
    random.seed(0)  # botocore draws its pauses from the global generator.
    yield recorded
    random.setstate(state)


@pytest.mark.parametrize(
    ("failure", "reason"),
    [
        (lambda: refusal("ServiceUnavailable", 503), "ServiceUnavailable"),
        (lambda: refusal("SlowDown", 503), "SlowDown"),
        (lambda: refusal("RequestTimeout"), "RequestTimeout"),
        (lambda: answer("<html><body>Sorry</body></html>", 502), "502"),
        (lambda: answer("no healthy upstream", 503), "503"),
        (lambda: EndpointConnectionError(endpoint_url=ENDPOINT), "AWS_ENDPOINT_URL"),
        (lambda: SSLError(endpoint_url=ENDPOINT, error="unknown CA"), "AWS_CA_BUNDLE"),
    ],
)
def test_a_request_outlasts_a_restart_of_the_server_and_warns_once(
    store, server, retries, failure, reason
):
    server.answers = [failure() for _ in range(ATTEMPTS)]
    with pytest.raises(StoreError, match=reason):
        store.delete("a")
    assert sum(retries.pauses) > 90
    (warning,) = retries.warnings
    assert reason in warning


def test_a_refusal_is_not_retried(store, server, retries):
    server.answers = [refusal("AccessDenied", 403)]
    with pytest.raises(StoreError):
        store.delete("a")
    assert retries.pauses == []


def test_a_retried_part_is_sent_whole_without_a_warning(store, server, retries):
    bodies = []

    def read_body(request, **_):
        bodies.append(request.body.read())

    events = store._service._client(hasty=False).meta.events
    events.register_first("before-send.s3.UploadPart", read_body)
    failures = [refusal("InternalError", 500), EndpointConnectionError(endpoint_url=ENDPOINT)]
    server.answers = [*begun(), *failures, answer(etag=1), answer(status=404), answer("<R/>")]
    write(store, CONTENT)
    assert bodies == [CONTENT] * 3
    assert retries.warnings == []


def test_archived_backups_count_but_those_of_an_unknown_cluster_stay(store, server):
    def script(reads):
        rows = "".join(f"<Contents><Key>p/{one}</Key><Size>99</Size></Contents>" for one in names)
        refusals = [refusal("InvalidObjectState", 403) for _ in range(reads)]
        server.answers = [answer(f"<R>{rows}</R>"), *refusals]

    names = [f"taskq-2001010{day}T000000.000Z-{'a' * 12}.backup" for day in (2, 1)]
    names.append("taskq-20000101T000000Z.backup")
    script(4)
    listed = {one.name: series.is_complete(store, one) for one in series.backups(store)}
    assert listed == dict.fromkeys(names)
    script(2)
    new = SimpleNamespace(cluster_id="a" * 32, wall_ms=2**41)
    assert [one.name for one in series.surplus(store, new, 2)] == [names[1]]
    script(2)
    skipped = []
    assert series.newest(store, "a", skipped.append).name == names[0]
    assert [one.name for one in skipped] == [names[2]]
