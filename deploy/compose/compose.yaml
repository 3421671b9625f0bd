# Three members with TLS on one machine. docs/start/containers.md has the commands that make the certificates and
# bootstrap the cluster.
name: ios

x-container: &container
  image: ${IOS_IMAGE:-ios}
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-member: &member
  <<: *container
  restart: unless-stopped
  # A member gives up its graceful shutdown after 20 s.
  stop_grace_period: 30s
  environment:
    IOS_LISTEN_CLIENT: 0.0.0.0:8080
    IOS_LISTEN_PEER: 0.0.0.0:8090
    # For `docker compose exec`, and for a member that has lost its volume and asks the others.
    IOS_CACERT: /run/ios/tls/trust/ca.crt
    IOS_CERT: /run/ios/tls/users/root.crt
    IOS_CERT_KEY: /run/ios/tls/users/root.key

services:
  ios-0:
    <<: *member
    command: ["serve", "--id", "0"]
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["ios-0:/var/lib/ios", "tls:/run/ios:ro", "./ios.toml:/etc/ios/ios.toml:ro"]
  ios-1:
    <<: *member
    command: ["serve", "--id", "1"]
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["ios-1:/var/lib/ios", "tls:/run/ios:ro", "./ios.toml:/etc/ios/ios.toml:ro"]
  ios-2:
    <<: *member
    command: ["serve", "--id", "2"]
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["ios-2:/var/lib/ios", "tls:/run/ios:ro", "./ios.toml:/etc/ios/ios.toml:ro"]
  # Runs only on request, as in `docker compose run --rm tls issue billing`.
  tls:
    <<: *container
    profiles: [tools]
    entrypoint: ["ios", "tls", "--dir", "/var/lib/ios/tls"]
    healthcheck: { disable: true }
    volumes: ["tls:/var/lib/ios", "./ios.toml:/etc/ios/ios.toml:ro"]

volumes:
  ios-0:
  ios-1:
  ios-2:
  tls:
