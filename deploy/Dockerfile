# Build from the repository's root: docker build -f deploy/Dockerfile -t tumen .
# Run a node: docker run -v tumen:/var/lib/tumen -e TUMEN_NAME=node-1 tumen
# The cache mounts require BuildKit. Before Docker 23, set DOCKER_BUILDKIT=1.
#
# To build your own program, for example `shop`, let it call `Builder::env`. Copy this file and Dockerfile.dockerignore into
# its repository, and then:
#   1. Change the Cargo command to: cargo install --locked --path . --root /out
#   2. Change /out/bin/tumen to /out/bin/shop, and ENTRYPOINT to ["shop"]. Delete CMD.
#   3. To keep `tumen ready` as the health check, build this image first, and add this line to your Dockerfile:
#      COPY --from=tumen /usr/local/bin/tumen /usr/local/bin/
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# Cargo's downloads and build results are cached, so later builds don't compile the dependencies again.
# Cargo detects changes by file times, which COPY preserves. Without `touch`, a checkout with older times would ship cached code.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/src/target,sharing=locked \
    find . -path ./target -prune -o -type f -exec touch {} + && \
    cargo install --locked --profile fastest --path cli --features kubernetes,otlp,postgres --root /out

FROM debian:bookworm-slim
COPY --from=build /out/bin/tumen /usr/local/bin/
# These certificates are needed if the arbiter's URL contains `sslrootcert=system`.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN install -d -o 10001 -g 10001 -m 0700 /var/lib/tumen
USER 10001:10001
# Mount a volume at /var/lib/tumen, or the data and the generated secrets are lost with the container.
ENV TUMEN_DATA_DIR=/var/lib/tumen/data TUMEN_STATE_DIR=/var/lib/tumen/state
EXPOSE 7100 8080
ENTRYPOINT ["tumen"]
CMD ["node"]
