# Three members on one machine, each with a volume of its own. Needs Compose 2.
#   docker compose -f deploy/docker-compose.yml up -d --build
# The members wait until their volumes are formatted. Do that once, and only for a NEW cluster:
#   for id in 0 1 2; do
#     docker compose -f deploy/docker-compose.yml exec ios-$id ios init --id $id --data /var/lib/ios/data
#   done
# Then:
#   docker compose -f deploy/docker-compose.yml exec ios-0 ios status
#   docker compose -f deploy/docker-compose.yml exec ios-0 ios repl
# A member that has lost its volume comes back by itself after ten minutes; `deploy/lose-a-volume` shows that.
name: ios
x-member: &member
  image: ios
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  stop_grace_period: 30s
  environment:
    IOS_CONFIG: /etc/ios/ios.toml
    # On all addresses of the container, so that its own probe comes by loopback.
    IOS_LISTEN_CLIENT: 0.0.0.0:8080
  # Healthy once it has a vote and follows a leader. The image has no curl, but bash.
  healthcheck:
    test: ["CMD", "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/8080; printf 'GET /readyz HTTP/1.0\\r\\n\\r\\n' >&3; grep -q ' 200 ' <&3"]
    interval: 5s
    timeout: 2s
    start_period: 2m
  configs:
    - source: cluster
      target: /etc/ios/ios.toml

services:
  ios-0:
    <<: *member
    command: ["serve", "--id", "0", "--data", "/var/lib/ios/data"]
    volumes: ["ios-0:/var/lib/ios"]
  ios-1:
    <<: *member
    command: ["serve", "--id", "1", "--data", "/var/lib/ios/data"]
    volumes: ["ios-1:/var/lib/ios"]
  ios-2:
    <<: *member
    command: ["serve", "--id", "2", "--data", "/var/lib/ios/data"]
    volumes: ["ios-2:/var/lib/ios"]

configs:
  cluster:
    file: ./ios-compose.toml

volumes:
  ios-0:
  ios-1:
  ios-2:
