# Image of the web application and its worker. compose.yaml builds it from the root of the repository.

FROM python:3.15-slim
COPY clients/python /tmp/client
RUN pip install --no-cache-dir /tmp/client flask gunicorn
# A new volume inherits the owner of this directory.
RUN install -d -o nobody /data
WORKDIR /app
COPY examples/web-app/*.py ./
# gunicorn keeps a socket in the home directory.
ENV HOME=/tmp
USER nobody
