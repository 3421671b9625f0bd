# The binary `ios` in a small image. From the root of the repository:
#   docker build -t ios -f deploy/Dockerfile .
#   docker run --name ios-server -d -p 127.0.0.1:8080:8080 -v ios-data:/var/lib/ios ios
#   docker run --rm -it --net=container:ios-server ios repl
# A directory in place of the volume has to belong to user 999. docker-compose.yml next to this file starts three members.
FROM rust:1-bookworm AS build
WORKDIR /src
COPY . .
RUN rustup component add llvm-tools-preview && deploy/build

FROM debian:bookworm-slim
COPY --from=build /src/target/deploy/ios /usr/local/bin/ios
# For backups to S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY deploy/ios-single.toml /etc/ios/ios.toml
RUN useradd --system --uid 999 --home-dir /var/lib/ios ios && install --directory --owner ios --group ios /var/lib/ios
USER ios
ENV IOS_CONFIG=/etc/ios/ios.toml
VOLUME /var/lib/ios
# SIGTERM: the node hands its leadership over, finishes what is in flight, and exits 0.
STOPSIGNAL SIGTERM
ENTRYPOINT ["ios"]
# A cluster of one has nobody to join, so an empty volume bootstraps a new one.
CMD ["serve", "--init", "--id", "0", "--data", "/var/lib/ios/data"]
