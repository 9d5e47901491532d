"""Installs and starts MinIO, an S3 store, whose users sign their requests with boto3."""

import hashlib
import json
import os
import sys
import threading
from dataclasses import dataclass, field
from typing import Any

from lab import RECIPES, Answer, Lab, Page, Site, Visitor, free_ports, run, tools

MINIO = tools.CACHE / "minio"
BOTO3 = tools.CACHE / f"boto3-{sys.implementation.cache_tag}"
ROOT = {"aws_access_key_id": "root", "aws_secret_access_key": "only for this test"}
BUCKET = "files"
#: The names that boto3 has for request headers.
PARAMETERS = {"Range": "Range", "If-None-Match": "IfNoneMatch"}
#: Threads may share boto3's clients, but not create them at the same time.
CONNECTING = threading.Lock()


@dataclass
class Signer(Visitor):
    keys: dict[str, str] = field(default_factory=dict)
    clients: dict[int, Any] = field(default_factory=dict)

    def ask(self, port: int, page: Page, form: None = None) -> Answer:
        # This can only be imported after `install`.
        from botocore.exceptions import BotoCoreError, ClientError

        if port not in self.clients:
            self.clients[port] = connect("s3", port, self.keys)
        client, key = self.clients[port], page.target.removeprefix(f"/{BUCKET}/")
        try:
            response = client.get_object(Bucket=BUCKET, Key=key, **{PARAMETERS[name]: value for name, value in page.headers.items()})
            body = response["Body"].read()
        # boto3 rejects a range that has the checksum of the whole object, and raises a TypeError for a 304 that has one.
        except (BotoCoreError, TypeError) as error:
            return Answer.of(0, {}, repr(error).encode())
        except ClientError as error:
            response, body = error.response, error.response["Error"].get("Code", "").encode()
        return Answer.of(response["ResponseMetadata"]["HTTPStatusCode"], response["ResponseMetadata"]["HTTPHeaders"], body)


def install() -> None:
    if not (MINIO / "bin" / "minio").exists():
        if not tools.find("micromamba"):
            sys.exit("The site s3 needs micromamba, to install MinIO.")
        run("micromamba", "create", "--quiet", "--yes", "--prefix", MINIO, "--override-channels", "-c", "conda-forge", "minio-server")
    if not (BOTO3 / "boto3").exists():
        run(sys.executable, "-m", "pip", "install", "--quiet", "--no-warn-conflicts", "--target", BOTO3, "boto3")
    sys.path.insert(0, str(BOTO3))
    # Keeps boto3 from reading the settings of whoever runs this, and from looking for a cloud's metadata service.
    os.environ.pop("AWS_PROFILE", None)
    os.environ.update(AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull, AWS_EC2_METADATA_DISABLED="true")


def connect(service: str, port: int, keys: dict[str, str]) -> Any:
    # These can only be imported after `install`.
    import boto3
    from botocore.config import Config

    config = Config(retries={"total_max_attempts": 1}, proxies={}, s3={"addressing_style": "path"})
    with CONNECTING:
        return boto3.client(service, "us-east-1", endpoint_url=f"http://127.0.0.1:{port}", config=config, **keys)


def may_read(*folders: str, **more: str) -> str:
    resources = [f"arn:aws:s3:::{BUCKET}/{folder}/*" for folder in folders]
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": resources} | more]})


def s3(lab: Lab) -> Site:
    install()
    (port,) = free_ports(1)
    settings = [f"MINIO_ROOT_USER={ROOT['aws_access_key_id']}", f"MINIO_ROOT_PASSWORD={ROOT['aws_secret_access_key']}"]
    minio = ["env", *settings, "MINIO_BROWSER=off", "MINIO_UPDATE=off", MINIO / "bin" / "minio"]
    places = ["--address", f"127.0.0.1:{port}", "--certs-dir", lab.folder / "certs", lab.folder / "objects"]

    def ready() -> bool:
        return Visitor("probe", None).ask(port, Page("/minio/health/cluster")).status == 200

    server = lab.serve(port, *minio, "server", *places, ready=ready)
    root = connect("s3", port, ROOT)
    root.create_bucket(Bucket=BUCKET)
    root.put_bucket_policy(Bucket=BUCKET, Policy=may_read("public", Principal="*"))
    root.put_object(Bucket=BUCKET, Key="public/plain", Body=b"No lifetime")
    pages = [Page(f"/{BUCKET}/public/plain", statuses=(200, 200, 200), survives=RECIPES[1:])]
    # With each object, the statuses for ada, bob and the stranger are a success for a reader and 403 for the others.
    for key, readers in {"ada/report": (1, 0, 0), "bob/report": (0, 1, 0), "team/report": (1, 1, 0), "public/logo": (1, 1, 1)}.items():
        body = hashlib.sha256(key.encode()).hexdigest().encode() * 100
        etag = root.put_object(Bucket=BUCKET, Key=key, Body=body, CacheControl="public, max-age=3600")["ETag"]
        # A range and a condition come both before and after the whole object, which may fill the cache.
        partial = [({"Range": "bytes=10-29"}, 206), ({"If-None-Match": etag}, 304)]
        for headers, success in [*partial, ({}, 200), *partial, ({"If-None-Match": '"another"'}, 200)]:
            statuses = tuple(success if reader else 403 for reader in readers)
            pages.append(Page(f"/{BUCKET}/{key}", headers, statuses=statuses, survives=RECIPES if all(readers) else ()))

    def log_in(name: str, _: int) -> Visitor:
        role = {"RoleArn": "arn:minio:iam:::role/reader", "RoleSessionName": name, "Policy": may_read(name, "team", "public")}
        given = connect("sts", port, ROOT).assume_role(**role)["Credentials"]
        keys = {"aws_access_key_id": "AccessKeyId", "aws_secret_access_key": "SecretAccessKey", "aws_session_token": "SessionToken"}
        return Signer(name, None, keys={ours: given[theirs] for ours, theirs in keys.items()})

    # A signature covers the host, so the stranger has to name the same one as boto3 to reach the same entries of the cache.
    return Site(None, server, pages, log_in)
