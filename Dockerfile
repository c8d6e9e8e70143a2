FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --profile dist -p gateway
RUN bash scripts/notices.sh > THIRD-PARTY-NOTICES

FROM debian:bookworm-slim AS runtime
# Existing volumes belong to 999. A new volume takes the directory's mode, which admits any user.
RUN groupadd --system --gid 999 fencepost \
    && useradd --system --uid 999 --gid 999 --home-dir /var/lib/fencepost fencepost \
    && install -d -o fencepost -g fencepost -m 1777 /var/lib/fencepost /var/lib/kafka/data
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /usr/share/doc/ca-certificates/copyright /usr/share/doc/ca-certificates/
COPY --from=build /src/target/dist/fencepost /usr/local/bin/fencepost
COPY --from=build /src/LICENSE /src/THIRD-PARTY-NOTICES /usr/local/share/doc/fencepost/
VOLUME /var/lib/fencepost
WORKDIR /var/lib/fencepost
EXPOSE 9092
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["fencepost", "health", "--ready", "--timeout", "4000"]

# With the start scripts of Apache Kafka's and Confluent's images where Testcontainers' modules look
# for them: `docker build --target testcontainers`.
FROM runtime AS testcontainers
COPY docker/etc /etc
COPY docker/bin /usr/local/bin
# Start scripts of those modules edit these files.
RUN touch /etc/kafka/kafka.properties && chown -R fencepost /etc/kafka /etc/confluent
USER fencepost
CMD ["/etc/kafka/docker/run"]

FROM runtime
COPY docker/entrypoint.sh /usr/local/bin/
RUN chmod 755 /usr/local/bin/entrypoint.sh
# A number, so that Kubernetes can check runAsNonRoot.
USER 999
ENTRYPOINT ["entrypoint.sh"]
# KAFKA_* variables override a --default.
CMD ["serve", "--default", "log.dirs=/var/lib/fencepost", "--default", "listeners=PLAINTEXT://0.0.0.0:9092", "--default", "advertised.listeners=PLAINTEXT://localhost:9092"]
