"""Runs the steps of transactions that standard input names; see ../README.md.

steps.py BOOTSTRAP
"""

import sys

from confluent_kafka import KafkaException, Producer

TIMEOUT_SECONDS = 60


def abort(producer):
    # A batch that was in flight during one call is only purged by the next.
    for _ in range(TIMEOUT_SECONDS):
        try:
            producer.abort_transaction(1)
        except KafkaException as failure:
            if not failure.args[0].retriable():
                raise
        else:
            return
    sys.exit("the abort timed out")


def commit(producer):
    try:
        producer.commit_transaction(TIMEOUT_SECONDS)
    except KafkaException as failure:
        if not failure.args[0].txn_requires_abort():
            raise
        abort(producer)
        return f"aborted {failure.args[0].code()}"
    return "ok"


def main():
    producer = Producer(
        {
            "bootstrap.servers": sys.argv[1],
            "transactional.id": "steps",
            "metadata.recovery.strategy": "none",
            "log_level": 0,
        }
    )
    producer.init_transactions(TIMEOUT_SECONDS)
    producer.list_topics("t", TIMEOUT_SECONDS)
    for line in sys.stdin:
        step, _, value = line.strip().partition(" ")
        response = "ok"
        if step == "send":
            producer.begin_transaction()
            producer.produce("t", value)
        elif step == "abort":
            abort(producer)
        else:
            response = commit(producer)
        print(response, flush=True)


if __name__ == "__main__":
    main()
