# One image for the broker, the worker and the command line: `docker run IMAGE` is a node,
# `docker run IMAGE taskq worker module:app` a worker. `make image` builds it; docs/operations/containers.md
# says how to run it.
ARG BASE_IMAGE=python:3.14-slim-bookworm

FROM ${BASE_IMAGE} AS builder
# Where pip looks, if not on PyPI. They stay in this stage.
ARG PIP_INDEX_URL
ARG PIP_EXTRA_INDEX_URL
ARG PIP_TRUSTED_HOST
ARG PIP_DISABLE_PIP_VERSION_CHECK=1
ARG PIP_NO_CACHE_DIR=1
WORKDIR /build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends tini gcc libc6-dev \
    && { [ -f "$(python -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" ] \
        || apt-get install --yes --no-install-recommends python3-dev; }
RUN python -m venv build && python -m venv --without-pip /opt/taskq

# What nodes and backups need comes first: a change of our own sources does not fetch it again.
COPY pyproject.toml constraints.txt ./
RUN build/bin/python -c "import tomllib; \
    project = tomllib.load(open('pyproject.toml', 'rb')); \
    extras = project['project']['optional-dependencies']; \
    needed = project['project']['dependencies'] + extras['broker'] + extras['s3']; \
    print(*needed, sep='\n')" > needed.txt \
    && build/bin/pip install --constraint constraints.txt hatchling mypy setuptools msgpack

# Where LevelDB's binding has no wheel, as on Python 3.15, it is compiled. LevelDB is then put into
# the wheel, so that the image needs no library. PLYVEL_FROM_SOURCE=1 does so anywhere.
# Either way, pip takes only a file whose hash is in leveldb.txt.
COPY deploy/leveldb.txt ./
ARG PLYVEL_FROM_SOURCE=
RUN mkdir wheels \
    && { [ -z "$PLYVEL_FROM_SOURCE" ] \
        && build/bin/pip download --require-hashes --no-deps --only-binary :all: \
            --dest wheels --requirement leveldb.txt; } \
    || { apt-get install --yes --no-install-recommends g++ libleveldb-dev python3-dev \
        && build/bin/pip install auditwheel patchelf setuptools wheel \
        && build/bin/pip wheel --require-hashes --no-deps --no-binary plyvel,plyvel-next \
            --wheel-dir compiled --requirement leveldb.txt \
        && PATH="$PWD/build/bin:$PATH" auditwheel repair --wheel-dir wheels compiled/*.whl; }
RUN build/bin/pip --python /opt/taskq/bin/python install \
    --constraint constraints.txt --find-links wheels --requirement needed.txt wheels/*.whl

COPY README.md LICENSE hatch_build.py ./
COPY taskq taskq
COPY cluster cluster
# TASKQ_BUILD=pure makes an image without the compiled extension.
ARG TASKQ_BUILD=compiled
RUN build/bin/pip wheel --no-deps --no-build-isolation --wheel-dir wheels . \
    && build/bin/pip --python /opt/taskq/bin/python install --no-deps wheels/taskq_cluster-*.whl


FROM ${BASE_IMAGE}
LABEL org.opencontainers.image.title="taskq" \
      org.opencontainers.image.description="A Raft-replicated, durable task queue: node, worker and command line" \
      org.opencontainers.image.licenses="MIT"
# The number stands for the name where a cluster checks that nobody is root.
RUN groupadd --system --gid 10001 taskq \
    && useradd --system --uid 10001 --gid taskq --no-create-home --home-dir /var/lib/taskq \
        --shell /usr/sbin/nologin taskq \
    && install --directory --owner taskq --group taskq --mode 0750 /var/lib/taskq
# The first process: it passes signals on and collects orphans. A program that is process 1 itself
# is deaf to SIGTERM until it has a handler, and what tasks leave behind would stay as zombies.
COPY --from=builder /usr/bin/tini /usr/bin/tini
COPY --from=builder /opt/taskq /opt/taskq
ENV PATH="/opt/taskq/bin:$PATH"
# It starts; and Python's own modules, which come uncompiled, are compiled here once: later nobody
# may write them.
RUN tq-broker --version && taskq --version && taskq worker --help >/dev/null
USER 10001:10001
# A node keeps its tasks in ./data, unless persistence.data_dir says otherwise.
WORKDIR /var/lib/taskq
VOLUME /var/lib/taskq
# Clients, other nodes, REST, gRPC, metrics and probes.
EXPOSE 6379 6380 8080 9090 9091
# No HEALTHCHECK: workers and commands have no port to ask. docker-compose.yaml has one for nodes.
ENTRYPOINT ["tini", "--"]
CMD ["tq-broker"]
