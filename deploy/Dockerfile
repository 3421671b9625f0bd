# The image of `ios`: no shell, not root. docs/start/containers.md says how to run it. From the root of the repository:
#   docker build -t ios -f deploy/Dockerfile .
#   docker build -t ios:etcd --target etcd -f deploy/Dockerfile .
# deploy/image/build replaces the first stage with a prebuilt binary.
FROM docker.io/library/rust:1-bookworm AS build
# The Go packages contain the licence notices for etcdctl.
RUN apt-get update && apt-get install -y --no-install-recommends etcd-client golang-etcd-server-dev golang-src jq
WORKDIR /src
COPY . .
RUN rustup component add llvm-tools && deploy/build && deploy/archive/licences >THIRD-PARTY-LICENSES \
    && deploy/image/files target/deploy/ios / /image THIRD-PARTY-LICENSES

# The same files, for tools that expect the image of etcd. Such tools name the binary themselves, and their keys and
# data directories belong to root.
FROM scratch AS etcd
COPY --from=build /image/system /
ENV PATH=/usr/local/bin:/usr/bin IOS_CONFIG="" IOS_ENDPOINTS=127.0.0.1:2379
EXPOSE 2379 2380
CMD ["etcd"]

FROM scratch AS ios
COPY --from=build /image/system /
# A new volume inherits the owner of this directory.
COPY --from=build --chown=65532:65532 /image/state /var/lib
USER 65532:65532
ENV PATH=/usr/local/bin:/usr/bin IOS_CONFIG=/etc/ios/ios.toml IOS_DATA=/var/lib/ios/data IOS_METRICS=0.0.0.0:8070
WORKDIR /var/lib/ios
VOLUME /var/lib/ios
# The ports for metrics and probes, for clients, and for other members.
EXPOSE 8070 8080 8090
HEALTHCHECK --interval=5s --timeout=10s --start-period=2m CMD ["ios", "health", "--probe", "127.0.0.1:8070"]
ENTRYPOINT ["ios"]
# A cluster of one has nobody to join, so an empty volume bootstraps a new one.
CMD ["serve", "--init"]
