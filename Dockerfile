# Builds Larder's container image from source. See docs/guide/container.md.
FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --bin larder
RUN packaging/debian/package && packaging/image/rootfs target/debian/larder_*.deb /rootfs

# `packaging/image/archive` reads this stage too, so that released images have the same settings.
FROM scratch
COPY --from=build /rootfs /
ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin
ENV LARDER_DATA=/var/lib/larder LARDER_LISTEN=0.0.0.0:4918
USER 1000:1000
VOLUME /var/lib/larder
EXPOSE 4918
ENTRYPOINT ["larder"]
CMD ["up", "--no-mount"]
