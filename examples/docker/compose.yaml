x-shop: &shop
  build:
    context: ../..
    dockerfile: examples/docker/Dockerfile
  environment:
    DIBS_URL: sqlite:////data/dibs.db
  volumes:
    - queue:/data # the folder, not the file: the newest jobs are in dibs.db-wal
  init: true # reaps processes that tasks leave behind
  restart: unless-stopped

services:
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
  queue:
