# The proxy alone in an image: the binary, the C library it needs, certificate authorities. No shell, no packages.
#
#   docker build -t bellwether .
#   docker build -t bellwether --build-arg PGO_PROFILE=target/pgo/bellwether.profdata .     # as published; see deploy/pgo/build.sh
#   docker build -t bellwether-gateway --target gateway .     # with the controller for Kubernetes; see docs/gateway.md
#   docker run --rm -p 8080:8080 -v "$PWD/conf:/etc/bellwether:ro" bellwether     # conf/bellwether.yaml listens on ":8080"
#
# The base images are arguments, so that a mirror or images made by hand serve too; deploy/docker/build-without-daemon.sh
# builds this file without Docker.
ARG RUST_IMAGE=rust:1.100-bookworm

FROM ${RUST_IMAGE} AS build
ARG PROFILE=release
# A file in the build context, for profile-guided optimisation of a release build.
ARG PGO_PROFILE=
# For `--version`, because the build context has no `.git`: --build-arg BELLWETHER_REVISION=$(git rev-parse --short=12 HEAD)
ARG BELLWETHER_REVISION=
WORKDIR /src
COPY . .
RUN if [ -n "${PGO_PROFILE}" ]; then binary=$(deploy/pgo/build.sh --profile "${PGO_PROFILE}"); \
    else binary="target/${PROFILE}/bellwether" && cargo build --profile "${PROFILE}" --locked --bin bellwether; fi \
 && deploy/docker/files.sh /image "$binary"

FROM build AS build-gateway
ARG PROFILE=release
ARG BELLWETHER_REVISION=
RUN cargo build --profile "${PROFILE}" --locked --package bellwether-gateway \
 && install -s -m 755 "target/${PROFILE}/bellwether-gateway" /image/

# deploy/release/pack.sh uses the rest of this file, with folders in place of the stages above.
FROM scratch AS proxy
COPY --from=build /image/ /
USER 65532:65532
EXPOSE 8080 8080/udp 9900
# By this the proxy knows that a stop may take only ten seconds, also behind `docker run --init`.
ENV container=oci
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=3s --start-period=5s CMD ["/bellwether", "wait", "--timeout", "1s"]
ENTRYPOINT ["/bellwether"]
CMD ["run"]

FROM proxy AS gateway
COPY --from=build-gateway /image/bellwether-gateway /
HEALTHCHECK NONE
ENTRYPOINT ["/bellwether-gateway"]
CMD ["control"]

# The last stage is what is built without `--target`.
FROM proxy
