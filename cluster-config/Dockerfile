# Build from the repository root: docker build -f cluster-config/Dockerfile -t laneway .
FROM rust:1.95.0-bookworm AS build
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo
COPY crates crates
COPY chaos-tests chaos-tests
# With --build-arg PGO=0 the build is quicker, and the broker takes more CPU.
ARG PGO=1
RUN if [ "$PGO" = 0 ]; then \
      cargo build --release --locked --package laneway-server && cp target/release/laneway /laneway; \
    else \
      rustup component add llvm-tools && cargo run --locked --package xtask -- pgo /laneway; \
    fi

FROM debian:bookworm-slim
RUN install -d -o 10001 -g 10001 -m 0700 /var/lib/laneway
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /laneway /usr/local/bin/laneway
USER 10001:10001
ENV LANEWAY_LISTEN=0.0.0.0:6632
ENV LANEWAY_DATA_DIR=/var/lib/laneway/data
ENV LANEWAY_URL=http://localhost:6632
VOLUME /var/lib/laneway
EXPOSE 6632 7632
ENTRYPOINT ["laneway"]
CMD ["serve"]
