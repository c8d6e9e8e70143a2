// Commits one record over TLS through kafkajs, as the user "client". See ../README.md.
"use strict";

const fs = require("fs");
const { Kafka, logLevel } = require("kafkajs");

async function main([bootstrap, mechanism, dir, password]) {
  const [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map((name) =>
    fs.readFileSync(dir + name),
  );
  const sasl = mechanism === "SSL" ? undefined : { mechanism, username: "client", password };
  const ssl = { ca, cert, key };
  const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.ERROR, ssl, sasl });
  const producer = kafka.producer({ transactionalId: "x", idempotent: true });
  await producer.connect();
  const transaction = await producer.transaction();
  await transaction.send({ topic: "t", messages: [{ value: "kafkajs" }] });
  await transaction.commit();
  await producer.disconnect();
}

main(process.argv.slice(2));
