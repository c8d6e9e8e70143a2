"""Compares Fencepost's signatures with those that AWS's libraries make for the same second.

Usage: msk_signer.py OAUTHBEARER_MESSAGE AWS_MSK_IAM_MESSAGE STS_URL
"""

import base64
import json
import sys
from datetime import datetime
from unittest.mock import patch
from urllib.parse import parse_qsl

from aws_msk_iam_sasl_signer import MSKAuthTokenProvider
from botocore.auth import SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.session import Session

REGION = "eu-west-1"


def frozen(time):
    now = datetime.strptime(time, "%Y%m%dT%H%M%S%z")
    return patch("botocore.auth.get_current_datetime", return_value=now)


def split(url):
    base, query = url.split("?")
    return base, dict(parse_qsl(query))


def decode(token):
    base, query = split(base64.urlsafe_b64decode(token + "==").decode())
    del query["User-Agent"]
    return base, query


def presign(service, url, params, time):
    request = AWSRequest(method="GET", url=url, params=params)
    with frozen(time):
        SigV4QueryAuth(Session().get_credentials(), service, REGION, 900).add_auth(request)
    return split(request.url)[1]


def compare(ours, theirs):
    print("equal" if ours == theirs else f"{ours} != {theirs}")


def main(bearer, iam, sts):
    token = decode(bearer.removeprefix("n,,\1auth=Bearer ").removesuffix("\1\1"))
    with frozen(token[1]["X-Amz-Date"]):
        compare(token, decode(MSKAuthTokenProvider.generate_auth_token(REGION)[0]))

    payload = json.loads(iam)
    action = {"Action": "kafka-cluster:Connect"}
    signed = presign("kafka-cluster", "https://127.0.0.1/", action, payload["x-amz-date"])
    fixed = {"version": "2020_10_22", "host": "127.0.0.1", "user-agent": "fencepost"}
    compare(payload, fixed | {name.lower(): value for name, value in signed.items()})

    url, query = split(sts)
    params = {name: value for name, value in query.items() if not name.startswith("X-Amz-")}
    compare(query, presign("sts", url, params, query["X-Amz-Date"]))


if __name__ == "__main__":
    main(*sys.argv[1:])
