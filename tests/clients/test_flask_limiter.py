"""Flask-Limiter with its default strategy, the fixed window."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from flask import Flask
from flask_limiter import Limiter
from servers import HOST


def make_app(storage_uri, user):
    app = Flask(__name__)
    limiter = Limiter(lambda: user, app=app, storage_uri=storage_uri)

    @app.route("/")
    @limiter.limit("10 per hour")
    def index():
        return "hello"

    return app, limiter


@pytest.mark.parametrize("scheme", ["redis", "redis+cluster"])
def test_three_web_servers_share_one_exact_limit(scheme, ports, key):
    apps = [make_app(f"{scheme}://{HOST}:{port}", key) for port in ports]

    def visit(app):
        return [app.test_client().get("/").status_code for _ in range(8)]

    with ThreadPoolExecutor(len(apps)) as pool:
        codes = [code for codes in pool.map(visit, [app for app, _ in apps]) for code in codes]
    assert sorted(codes) == [200] * 10 + [429] * 14
