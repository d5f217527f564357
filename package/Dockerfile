# An image with nothing but the binary, under the names that etcd's image has: for kubeadm's static pod, docker and podman.
#   make dist && docker build -f package/Dockerfile -t bramble target/dist/image
# Docker needs BuildKit for it, which sets TARGETARCH.
FROM scratch
ARG TARGETARCH
ARG TARGETVARIANT
COPY ${TARGETARCH}${TARGETVARIANT}/bin/ /usr/local/bin/
ENV PATH=/usr/local/bin
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
