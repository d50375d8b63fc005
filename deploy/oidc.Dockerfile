# syntax=docker/dockerfile:1
# The OpenID Connect provider. Build from the repository root, after `make oidc`:
#   docker build -f deploy/oidc.Dockerfile -t kindred-oidc oidc
# With buildah, use scripts/image, which needs no registry.
ARG NODE_BASE=node:22-bookworm-slim
ARG OIDC_BASE=gcr.io/distroless/nodejs22-debian12:nonroot

FROM $NODE_BASE AS build
WORKDIR /app
COPY package.json package-lock.json ./
COPY dist dist
RUN npm ci --omit=dev --ignore-scripts --no-audit --no-fund && mkdir -p /state/kindred-oidc

FROM $OIDC_BASE
COPY --from=build /app /app
COPY --from=build --chown=65532:65532 /state /var/lib
ENV KINDRED_OIDC_CONFIG=/etc/kindred/kindred-oidc.toml KINDRED_OIDC_LISTEN=0.0.0.0:7500 \
    KINDRED_OIDC_DATA_DIR=/var/lib/kindred-oidc NODE_ENV=production
USER 65532:65532
EXPOSE 7500
ENTRYPOINT ["/nodejs/bin/node", "/app/dist/cli.js"]
CMD ["serve"]
