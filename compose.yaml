# Three nodes that share their jobs, with PostgreSQL and Redis: docs/how-to/containers.md
x-node: &node
  image: everbell
  build: .
  command: ["start"]
  environment:
    EVERBELL_SECRET_KEY: ${EVERBELL_SECRET_KEY:?see docs/how-to/containers.md}
    EVERBELL_DATABASE_URL: postgresql://everbell:${POSTGRES_PASSWORD:-everbell}@postgres/everbell
    EVERBELL_REDIS_ADDR: redis:6379
    EVERBELL_EXECUTION_SHUTDOWN_GRACE: 30
    EVERBELL_ALERTS_REMIND_AT: "09:00"
  stop_grace_period: 40s
  restart: unless-stopped
  depends_on:
    one: {condition: service_healthy}

services:
  one:
    <<: *node
    command: ["start", "--init"]  # creates the tables and the first API key
    hostname: one
    ports: ["127.0.0.1:9091:9091"]
    depends_on:
      postgres: {condition: service_healthy}
  two: {<<: *node, hostname: two}
  three: {<<: *node, hostname: three}

  postgres:
    image: postgres:18
    environment:
      POSTGRES_USER: everbell
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-everbell}
    # The image refuses to start if this volume has the data of an earlier major version. A new
    # name would give the nodes an empty database instead. See docs/how-to/upgrade.md.
    volumes: ["postgres:/var/lib/postgresql"]
    healthcheck:
      test: ["CMD", "pg_isready", "-U", "everbell", "-h", "127.0.0.1"]
      interval: 1s
      start_period: 30s

  redis:
    image: redis:8

volumes:
  postgres: {}
