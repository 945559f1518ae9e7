# syntax=docker/dockerfile:1
# The image contains only the binary, CA certificates and licences, and runs as a non-root user. Build it with:
# docker build --build-arg VERSION=$(git describe --tags --always) -t walrelay .

FROM --platform=$BUILDPLATFORM golang:1.26.12-bookworm AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN --mount=type=cache,target=/go/pkg/mod go mod download
COPY . .
ARG VERSION TARGETOS TARGETARCH
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/go-build \
    GOCACHE=/go-build CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH \
    go build -trimpath -ldflags "-s -w -X main.version=$VERSION" -o /walrelay ./cmd/walrelay && \
    GOCACHE=/go-build CGO_ENABLED=0 GOFLAGS=-trimpath go run ./packaging -notices -targets $TARGETOS/$TARGETARCH -out /notices

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /notices /usr/share/doc/walrelay
COPY --from=build /walrelay /walrelay
# Metrics and health checks must be reachable from outside the container.
ENV HTTP_ADDR=:8080
# kubectl exec and docker exec bypass the entry point, and must find the commands that the relay prints.
ENV PATH=/
EXPOSE 8080
USER 65532:65532
HEALTHCHECK --interval=10s --timeout=3s --start-period=10s CMD ["/walrelay", "healthcheck"]
ENTRYPOINT ["/walrelay"]
CMD ["run"]
