x-shop: &shop
  build:
    context: ../..
    dockerfile: examples/docker/Dockerfile
  environment:
    DIBS_URL: postgresql://shop:example@db/shop
  depends_on:
    db:
      condition: service_healthy
  init: true # reaps processes that tasks leave behind
  restart: unless-stopped

services:
  db:
    image: postgres:17
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: example # choose your own, here and in DIBS_URL
      POSTGRES_DB: shop
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: ["CMD", "pg_isready", "--host", "127.0.0.1", "--username", "shop"]
      interval: 2s
      retries: 30
    restart: unless-stopped

  web:
    <<: *shop
    command: ["uvicorn", "shop:api", "--host", "0.0.0.0", "--port", "8000"]
    ports:
      - "127.0.0.1:8000:8000"

  worker:
    <<: *shop
    command: ["dibs", "worker", "shop:app"]
    stop_grace_period: 40s # Docker kills after 10 s by default, and running jobs get 25 s

volumes:
  data:
