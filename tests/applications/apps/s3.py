"""SeaweedFS, which verifies signatures, with boto3. Presigned URLs are used by httpx."""

import gzip
import io
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import boto3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import ClientError

from lab import Lab, Way, digest, noise, scenario, until

RECIPE = "S3"
SECRET = "only-for-this-test"
KEYS = ["a b+c", "grüße/日本語", "50%", "a%2Fb", "a%20b", "x?y=1&z#f", "a;b=c,d", "12:30@x", "{a|b}[0]^`\"<>'", "a//b", ".a/..b/c..",
        "k" * 200, "C:\\Users\\ada\\a.txt", "100%00"]


def start(lab: Lab) -> list[int]:
    user = {"name": "ada", "credentials": [{"accessKey": "ada", "secretKey": SECRET}], "actions": ["Admin"]}
    users = lab.write("users.json", json.dumps({"identities": [user]}))
    ports = {f"{part}.port{kind}": lab.port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
    # It leaves a socket in a fixed folder for each of these ports.
    for part in ("master", "volume", "filer", "s3"):
        lab.callback(Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock").unlink, missing_ok=True)
    lab.start("seaweedfs", "weed", "server", "-s3", f"-s3.config={users}", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
              "-master.peers=none", "-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=100", "-volume.minFreeSpace=0",
              "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock",
              *(f"-{name}={port}" for name, port in ports.items()))
    lab.wait(ports["s3.port"], status=403)
    s3 = connect(Way(lab, "direct", "http", ports["s3.port"]))
    until(lambda: refusal(lambda: s3.create_bucket(Bucket="files")) is None)
    until(lambda: refusal(lambda: s3.put_object(Bucket="files", Key="first", Body=noise(100_000))) is None)
    return [ports["s3.port"]]


def connect(way: Way, secret: str = SECRET) -> Any:
    # Retries would hide failures.
    config = Config(signature_version="s3v4", s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}, proxies={},
                    read_timeout=None)
    return boto3.client("s3", endpoint_url=way.url, region_name="us-east-1", aws_access_key_id="ada", aws_secret_access_key=secret,
                        verify=str(way.lab.certificate), config=config)


def refusal(call: Callable[[], object]) -> str | None:
    try:
        call()
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


@scenario
def keys_with_odd_characters(way: Way) -> object:
    s3 = connect(way)
    folder = f"{way.name}/odd/"

    def store(key: str) -> None:
        s3.put_object(Bucket="files", Key=folder + key, Body=key.encode())
        assert s3.get_object(Bucket="files", Key=folder + key)["Body"].read() == key.encode()

    seen = {key: refusal(lambda key=key: store(key)) for key in KEYS}
    listed = s3.list_objects_v2(Bucket="files", Prefix=folder)["Contents"]
    return seen | {"listed": [entry["Key"].removeprefix(folder) for entry in listed]}


@scenario
def multipart_upload_and_ranges(way: Way) -> object:
    s3 = connect(way)
    key = f"{way.name}/large"
    parts = TransferConfig(multipart_threshold=5 << 20, multipart_chunksize=5 << 20, num_download_attempts=1)
    s3.upload_fileobj(io.BytesIO(noise(17_000_000)), "files", key, Config=parts)
    copy = io.BytesIO()
    s3.download_fileobj("files", key, copy, Config=parts)
    assert copy.getvalue() == noise(17_000_000)
    end = s3.get_object(Bucket="files", Key=key, Range="bytes=-10")
    beyond = refusal(lambda: s3.get_object(Bucket="files", Key=key, Range="bytes=99999999-"))
    return end["ETag"], end["ContentRange"], end["Body"].read(), beyond


@scenario
def metadata_and_stored_encoding(way: Way) -> object:
    s3 = connect(way)
    where = {"Bucket": "files", "Key": f"{way.name}/page"}
    metadata = {f"field_{number}": "a  b, c" for number in range(80)}
    s3.put_object(**where, Body=gzip.compress(b"text " * 999, mtime=0), ContentEncoding="gzip", ContentType="text/plain", Metadata=metadata)
    head = s3.head_object(**where)
    seen = {name: head[name] for name in ("ContentLength", "ContentType", "ETag", "Metadata")}
    return seen | {"body": digest(s3.get_object(**where)["Body"].read())}


@scenario
def conditions_copies_and_empty_objects(way: Way) -> object:
    s3 = connect(way)
    where = {"Bucket": "files", "Key": f"{way.name}/empty"}
    tag = s3.put_object(**where, Body=b"")["ETag"]
    return {
        "unchanged": refusal(lambda: s3.get_object(**where, IfNoneMatch=tag)),
        "exists": refusal(lambda: s3.put_object(**where, Body=b"new", IfNoneMatch="*")),
        "copied": s3.copy_object(Bucket="files", Key=f"{way.name}/co py", CopySource=where)["CopyObjectResult"]["ETag"],
        "replaced": refusal(lambda: s3.put_object(**where, Body=b"new", IfMatch=tag)),
        "deleted": refusal(lambda: s3.delete_object(**where)),
        "missing": refusal(lambda: s3.head_object(**where)),
    }


@scenario
def large_upload_with_a_wrong_secret(way: Way) -> object:
    """boto3 asks with `Expect: 100-continue`."""
    return refusal(lambda: connect(way, "wrong").put_object(Bucket="files", Key="refused", Body=io.BytesIO(noise(17_000_000))))


@scenario
def presigned_urls(way: Way) -> object:
    s3 = connect(way)
    where = {"Bucket": "files", "Key": f"{way.name}/a report+1.pdf"}
    download = s3.generate_presigned_url("get_object", where | {"ResponseContentDisposition": 'attachment; filename="a b.pdf"'})
    with way.client() as client:
        client.put(s3.generate_presigned_url("put_object", where), content=noise(1_000_000)).raise_for_status()
        response = client.get(download).raise_for_status()
        return digest(response.content), response.headers["content-disposition"], client.get(download + "0").status_code
