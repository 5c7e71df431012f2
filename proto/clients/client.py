#!/usr/bin/env python3
"""Creates a container, waits until it runs, and prints its events until it is deleted.

Usage: client.py NAME [COMMAND...], with QUORATE_SERVERS, QUORATE_TOKEN and QUORATE_CA set. See docs/reference/api.md.
"""
import itertools
import os
import sys
import time
import uuid

import grpc
from quorate.v1 import containers_pb2 as containers, containers_pb2_grpc, events_pb2 as events, events_pb2_grpc

PASSING = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.RESOURCE_EXHAUSTED}
PATIENCE = 300

with open(os.environ["QUORATE_CA"], "rb") as file:
    credentials = grpc.composite_channel_credentials(
        grpc.ssl_channel_credentials(file.read()), grpc.access_token_call_credentials(os.environ["QUORATE_TOKEN"]))
members = itertools.cycle([grpc.secure_channel(it, credentials) for it in os.environ["QUORATE_SERVERS"].split(",")])


def request_id():
    """Returns a version 7 UUID. A change that is repeated with the same id has its effect once."""
    return str(uuid.UUID(int=int(time.time() * 1000) << 80 | 7 << 76 | 2 << 62 | int.from_bytes(os.urandom(8), "big") >> 2))


def retry(call):
    """Makes the call at one member after another, while the error may pass."""
    until = time.monotonic() + PATIENCE
    while True:
        try:
            return call(next(members))
        except grpc.RpcError as error:
            if error.code() not in PASSING or time.monotonic() > until:
                raise
            time.sleep(0.2)


def main(name, *command):
    service = containers_pb2_grpc.ContainerServiceStub
    # Template, storage and memory get the cluster's defaults. Revision 0 refuses a container that exists.
    apply = containers.ApplyContainerRequest(
        request_id=request_id(), spec=containers.ContainerSpec(name=name, command=command), if_revision=0)
    created = retry(lambda member: service(member).Apply(apply, timeout=10))
    wait = containers.WaitContainerRequest(container="@" + created.container, timeout_ms=8000)
    running = retry(lambda member: service(member).Wait(wait, timeout=10))
    print(name, "runs on", running.container.assignment.node, flush=True)

    watch = events.WatchRequest(from_revision=created.revision)

    def follow(member):
        """Returns whether the container is gone. A stream that breaks goes on behind the last revision."""
        try:
            for reply in events_pb2_grpc.EventServiceStub(member).Watch(watch, timeout=60):
                watch.from_revision = reply.revision + 1
                # Its name may change, and pass to another container.
                for event in (it for it in reply.events if it.container_id == created.container):
                    print(event.revision, event.kind, flush=True)
                    if event.kind == "container-deleted":
                        return True
        except grpc.RpcError as error:
            # The time limit leaves a member that is frozen.
            if error.code() != grpc.StatusCode.DEADLINE_EXCEEDED:
                raise
        return False

    while not retry(follow):
        pass


if __name__ == "__main__":
    main(*sys.argv[1:])
