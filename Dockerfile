# Image of a MortarMQ node. Build it with: docker build -t mortarmq .
# See docs/operating/deploying.md for the required configuration.

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# Create the data directory here, because the runtime image has no shell. A new volume inherits its owner.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked --package mortarmq --bin mortarmq \
    && cp target/dist/mortarmq /usr/local/bin/mortarmq \
    && mkdir /data

# Runtime image: the C library of the same Debian release and public CA certificates, with no shell or package manager.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /usr/local/bin/mortarmq /usr/local/bin/mortarmq
COPY --from=build --chown=65532:65532 /data /var/lib/mortarmq
ENV MORTARMQ_DATA_DIR=/var/lib/mortarmq
# A published port does not reach the container's loopback address.
ENV MORTARMQ_LISTEN_CLIENT=0.0.0.0:7188
VOLUME /var/lib/mortarmq
# Clients, peers, admin API, HTTP API, AMQP (with listen_amqp).
EXPOSE 7188 7189 7190 7191 5672
USER 65532:65532
# On SIGTERM, a leader transfers leadership before it exits.
STOPSIGNAL SIGTERM
# The check finds the admin port in the environment and MORTARMQ_CONFIG, and probes for TLS. It does not see the flags of the node.
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s CMD ["mortarmq", "broker", "ready", "--local"]
ENTRYPOINT ["mortarmq"]
CMD ["serve"]
