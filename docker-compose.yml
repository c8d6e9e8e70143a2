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
    ports:
      - "9092:9092"
    volumes:
      - data:/var/lib/fencepost
    stop_grace_period: 30s
volumes:
  data: {}
