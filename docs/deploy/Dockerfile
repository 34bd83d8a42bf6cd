# Build from the root of the repository: docker build -f docs/deploy/Dockerfile -t kevy .
#
# Run:  docker run --stop-timeout 120 -p 127.0.0.1:6004:6004 -v kevy-data:/data kevy
#
# * Docker's default seccomp profile forbids io_uring. kevy then runs on plain threads, and logs that.
# * --stop-timeout: a stop may have to save the data or to wait for replicas, and Docker kills it after 10 s by default.
# * -p 127.0.0.1:...: kevy has no AUTH and no TLS by design. Publish the port only to where everyone may read and write.

FROM rust:1.95-slim-bookworm AS build
# glommio compiles its copy of liburing, which needs git, make and a C compiler.
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev make git && rm -rf /var/lib/apt/lists/*
WORKDIR /kevy
COPY . .
# For `kevy --version`: --build-arg SOURCE_COMMIT=$(git rev-parse HEAD)
ARG SOURCE_COMMIT
RUN cargo build --release --locked -p kevy && packaging/licenses >third-party-licenses

FROM debian:bookworm-slim
RUN groupadd --system --gid 999 kevy && useradd --system --uid 999 --gid kevy --no-create-home kevy && install -d -o kevy -g kevy /data
COPY --from=build /kevy/target/release/kevy /usr/local/bin/kevy
COPY --from=build /kevy/LICENSE-MIT /kevy/LICENSE-APACHE /kevy/third-party-licenses /usr/share/doc/kevy/
USER kevy
# Within the container's own network every address is meant; the environment yields to flags.
ENV KEVY_BIND=0.0.0.0 KEVY_DIR=/data
VOLUME /data
EXPOSE 6004
# The start period covers the load of a large data set, during which PING gets -LOADING. Set another port with KEVY_PORT.
HEALTHCHECK --interval=10s --timeout=5s --start-period=1h \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/${KEVY_PORT:-6004} && echo PING >&3 && read -r reply <&3 && [[ $reply == +PONG* ]]"]
ENTRYPOINT ["/usr/local/bin/kevy"]
