# One image for the web server and the worker. The build context is the root of dibs' repository.
FROM python:3.15-slim

# dibs is not on PyPI. In your own project, copy its wheel instead: see docs/start/install.md.
COPY pyproject.toml README.md LICENSE /opt/dibs/
COPY src /opt/dibs/src
RUN pip install --no-cache-dir "/opt/dibs[postgres]" fastapi uvicorn

RUN useradd --create-home shop
WORKDIR /app
COPY examples/docker/shop.py ./
USER shop

CMD ["dibs", "worker", "shop:app"]
