services:
  fencepost:
    build: .
    command:
      - serve
      - --data-dir
      - /var/lib/fencepost
      - --default
      - listeners=PLAINTEXT://0.0.0.0:9092
      # For clients on the host. Other containers need their own listener: see docs/containers.md.
      - --default
      - advertised.listeners=PLAINTEXT://localhost:9092
      # The console. Sign in with the output of: docker compose exec fencepost cat /tmp/admin-token
      - --admin-listen
      - 0.0.0.0:9644
      - --admin-token-file
      - /tmp/admin-token
      - --generate-admin-token
    ports:
      - "9092:9092"
      - "127.0.0.1:9644:9644"
    volumes:
      - data:/var/lib/fencepost
    stop_grace_period: 30s

  # Three brokers on one volume: see docs/cluster.md.
  broker-0:
    <<: &broker
      build: .
      profiles: [cluster]
      command: [serve, --data-dir, /var/lib/fencepost, --index-dir, /tmp/index,
        --admin-listen, "0.0.0.0:9644", --admin-token-file, /run/secrets/admin-token]
      volumes:
        - shared:/var/lib/fencepost
      secrets: [admin-token]
      healthcheck:
        test: [CMD, fencepost, health, --ready, --timeout, "4000"]
        interval: 5s
        start_period: 60s
      stop_grace_period: 30s
    hostname: broker-0
    environment:
      KAFKA_NODE_ID: "0"
      KAFKA_BROKER_RACK: ${RACK_0:-}
      KAFKA_RACK_LOCALITY_ENABLE: ${RACK_LOCALITY:-false}
      KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,INSIDE://0.0.0.0:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9093,INSIDE://broker-0:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT
    ports:
      - "9093:9092"
      - "127.0.0.1:9645:9644"
  broker-1:
    <<: *broker
    hostname: broker-1
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_BROKER_RACK: ${RACK_1:-}
      KAFKA_RACK_LOCALITY_ENABLE: ${RACK_LOCALITY:-false}
      KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,INSIDE://0.0.0.0:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9094,INSIDE://broker-1:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT
    ports:
      - "9094:9092"
      - "127.0.0.1:9646:9644"
  broker-2:
    <<: *broker
    hostname: broker-2
    environment:
      KAFKA_NODE_ID: "2"
      KAFKA_BROKER_RACK: ${RACK_2:-}
      KAFKA_RACK_LOCALITY_ENABLE: ${RACK_LOCALITY:-false}
      KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,INSIDE://0.0.0.0:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9095,INSIDE://broker-2:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT
    ports:
      - "9095:9092"
      - "127.0.0.1:9647:9644"

  # A broker in front of PostgreSQL, and one in front of an S3 server: see docs/stores.md.
  on-postgres:
    build: .
    profiles: [postgres]
    command: [serve, --data-dir, /var/lib/fencepost, --store, "postgres://fencepost@postgres/fencepost",
      --default, "listeners=PLAINTEXT://0.0.0.0:9092",
      --default, "advertised.listeners=PLAINTEXT://localhost:9097"]
    environment:
      PGPASSWORD: &password ${STORE_PASSWORD:-for-local-use}
    depends_on:
      postgres: {condition: service_healthy}
    ports:
      - "127.0.0.1:9097:9092"
    volumes:
      - on-postgres:/var/lib/fencepost
    stop_grace_period: 30s
  postgres:
    image: postgres:15
    profiles: [postgres, archive, stateless, tables]
    environment:
      POSTGRES_USER: fencepost
      POSTGRES_PASSWORD: *password
    healthcheck:
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, fencepost]
      interval: 2s
      start_period: 60s
    volumes:
      - postgres:/var/lib/postgresql/data
  on-s3:
    build: .
    profiles: [s3]
    command: [serve, --data-dir, /var/lib/fencepost, --store, "s3://records?endpoint=http://minio:9000",
      --default, "listeners=PLAINTEXT://0.0.0.0:9092",
      --default, "advertised.listeners=PLAINTEXT://localhost:9098"]
    environment:
      AWS_ACCESS_KEY_ID: fencepost
      AWS_SECRET_ACCESS_KEY: *password
    depends_on:
      minio: {condition: service_healthy}
    ports:
      - "127.0.0.1:9098:9092"
    volumes:
      - on-s3:/var/lib/fencepost
    stop_grace_period: 30s
  minio:
    image: quay.io/minio/minio:RELEASE.2025-01-20T14-49-07Z
    profiles: [s3, archive]
    # MinIO takes a directory for a bucket.
    entrypoint: [sh, -c, "mkdir -p /data/records && exec minio server /data"]
    environment:
      MINIO_ROOT_USER: fencepost
      MINIO_ROOT_PASSWORD: *password
    healthcheck:
      test: [CMD, curl, -fs, "http://127.0.0.1:9000/minio/health/cluster"]
      interval: 2s
      start_period: 60s
    volumes:
      - minio:/data

  # A broker on PostgreSQL whose older records move to the S3 server: see docs/archive.md.
  with-archive:
    build: .
    profiles: [archive]
    command: [serve, --data-dir, /var/lib/fencepost,
      --store, "postgres://fencepost@postgres/fencepost?schema=archived",
      --archive, "s3://records/archive?endpoint=http://minio:9000",
      --default, "listeners=PLAINTEXT://0.0.0.0:9092",
      --default, "advertised.listeners=PLAINTEXT://localhost:9101"]
    environment:
      PGPASSWORD: *password
      AWS_ACCESS_KEY_ID: fencepost
      AWS_SECRET_ACCESS_KEY: *password
    depends_on:
      postgres: {condition: service_healthy}
      minio: {condition: service_healthy}
    ports:
      - "127.0.0.1:9101:9092"
    volumes:
      - with-archive:/var/lib/fencepost
    stop_grace_period: 30s

  # Three brokers that keep everything in PostgreSQL: see docs/cluster.md.
  stateless-0:
    <<: &stateless
      build: .
      profiles: [stateless]
      command: [serve,
        --state, &database "postgres://fencepost@postgres/fencepost?schema=stateless",
        --store, *database, --admin-listen, "0.0.0.0:9644",
        --admin-token-file, /tmp/admin-token, --generate-admin-token]
      depends_on:
        postgres: {condition: service_healthy}
      read_only: true
      # The second one replaces the anonymous volume that the image would get.
      tmpfs: [/tmp, /var/lib/fencepost]
      stop_grace_period: 30s
    hostname: stateless-0
    environment:
      <<: &stateless-environment
        PGPASSWORD: *password
        KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,INSIDE://0.0.0.0:19092
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT
      KAFKA_NODE_ID: "0"
      KAFKA_BROKER_RACK: ${RACK_0:-}
      KAFKA_RACK_LOCALITY_ENABLE: ${RACK_LOCALITY:-false}
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9192,INSIDE://stateless-0:19092
    ports:
      - "127.0.0.1:9192:9092"
      - "127.0.0.1:9744:9644"
  stateless-1:
    <<: *stateless
    hostname: stateless-1
    environment:
      <<: *stateless-environment
      KAFKA_NODE_ID: "1"
      KAFKA_BROKER_RACK: ${RACK_1:-}
      KAFKA_RACK_LOCALITY_ENABLE: ${RACK_LOCALITY:-false}
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9193,INSIDE://stateless-1:19092
    ports:
      - "127.0.0.1:9193:9092"
      - "127.0.0.1:9745:9644"
  stateless-2:
    <<: *stateless
    hostname: stateless-2
    environment:
      <<: *stateless-environment
      KAFKA_NODE_ID: "2"
      KAFKA_BROKER_RACK: ${RACK_2:-}
      KAFKA_RACK_LOCALITY_ENABLE: ${RACK_LOCALITY:-false}
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9194,INSIDE://stateless-2:19092
    ports:
      - "127.0.0.1:9194:9092"
      - "127.0.0.1:9746:9644"

  # A table that is published to a topic, and applied to a second table: see docs/containers.md.
  tables-setup:
    image: postgres:15
    profiles: [tables]
    command:
      - sh
      - -c
      - |
        psql -h postgres -U fencepost -v ON_ERROR_STOP=1 <<'SQL'
        SELECT to_regrole('shop') IS NULL AS is_new \gset
        \if :is_new
          \getenv password PGPASSWORD
          CREATE USER shop PASSWORD :'password';
          CREATE DATABASE shop OWNER shop;
          \connect shop shop
          CREATE TABLE orders (id integer PRIMARY KEY, item text NOT NULL);
          CREATE TABLE orders_copy (LIKE orders INCLUDING ALL);
          INSERT INTO orders VALUES (1, 'tea'), (2, 'milk');
        \endif
        SQL
    environment:
      PGPASSWORD: *password
    depends_on:
      postgres: {condition: service_healthy}
  tables-broker:
    build: .
    profiles: [tables]
    environment:
      KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,INSIDE://0.0.0.0:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9099,INSIDE://tables-broker:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT
    ports:
      - "127.0.0.1:9099:9092"
    volumes:
      - tables:/var/lib/fencepost
    stop_grace_period: 30s
  tables-publish:
    build: .
    profiles: [tables]
    command: [table, publish, --db, &shop "postgres://shop@postgres/shop",
      -b, &tables-broker "tables-broker:19092", --table, orders, --topic, orders]
    environment:
      PGPASSWORD: *password
    depends_on:
      tables-setup: {condition: service_completed_successfully}
      tables-broker: {condition: service_healthy}
    # Makes tables-apply wait for the topic.
    healthcheck:
      test: [CMD, fencepost, topic, describe, orders, -b, *tables-broker]
      interval: 5s
      start_period: 60s
  tables-apply:
    build: .
    profiles: [tables]
    command: [table, apply, --db, *shop, -b, *tables-broker, --topic, orders, --table, orders_copy,
      --upsert]
    environment:
      PGPASSWORD: *password
    depends_on:
      tables-publish: {condition: service_healthy}
    healthcheck: {disable: true}

  # A source to migrate from: see docs/migration.md.
  kafka:
    image: apache/kafka:4.4.0
    profiles: [migration]
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:19093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_LISTENERS: HOST://0.0.0.0:9096,INSIDE://0.0.0.0:19092,CONTROLLER://localhost:19093
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9096,INSIDE://kafka:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: "1"
    healthcheck:
      test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/19092"]
      interval: 2s
      start_period: 120s
    ports:
      - "127.0.0.1:9096:9096"

volumes:
  data: {}
  shared: {}
  on-postgres: {}
  postgres: {}
  on-s3: {}
  minio: {}
  with-archive: {}
  tables: {}
secrets:
  admin-token:
    file: token
