# The web application, its worker and a broker, for a trial on one machine: docker compose up --build
#
# The broker has no credentials, so none of its ports is published. See docs/operating/deploying.md for production.

name: words

x-app: &app
  build: { context: ../.., dockerfile: examples/web-app/Dockerfile }
  restart: unless-stopped
  environment:
    MORTARMQ_URL: http://broker:7191
    DATABASE: /data/words.db
  volumes: ["database:/data"]
  depends_on:
    broker: { condition: service_healthy }

services:
  broker:
    build: ../..
    command: [serve, --allow-anonymous]
    restart: unless-stopped
    stop_grace_period: 60s
    volumes: ["broker:/var/lib/mortarmq"]

  worker:
    <<: *app
    command: [python, -m, mortarmq, worker, "tasks:queue"]
    # On SIGTERM, the worker gives its running jobs 25 s to finish.
    stop_grace_period: 35s

  web:
    <<: *app
    command: [gunicorn, --bind, "0.0.0.0:8000", --threads, "8", "app:app"]
    ports: ["127.0.0.1:8000:8000"]

volumes:
  broker:
  database:
