# One image for the web server and the worker. The build context is the root of dibs' repository.
FROM python:3.13-slim

# dibs is not on PyPI. In your own project, copy its wheel instead: see docs/start/install.md.
COPY pyproject.toml README.md LICENSE /opt/dibs/
COPY src /opt/dibs/src
RUN pip install --no-cache-dir /opt/dibs fastapi uvicorn

# A new volume inherits the owner of /data.
RUN useradd --create-home shop && install -d -o shop /data
WORKDIR /app
COPY examples/docker/shop.py ./
USER shop

CMD ["dibs", "worker", "shop:app"]
