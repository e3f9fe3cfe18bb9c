"""A visitor of the Spring Boot site in `java/apps/WebApplication.java`."""

import json
import re
import urllib.error
import urllib.parse
import urllib.request
from http.cookiejar import CookieJar
from typing import Any

from drivers import RequestError
from queues import WAIT_SECONDS
from servers import HOST


class Browser:
    def __init__(self, port: int) -> None:
        self.port, self.cookies = port, CookieJar()
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(self.cookies)
        self.opener = urllib.request.build_opener(*handlers)

    def load(self, path: str, form: dict[str, str] | None = None) -> str:
        """Returns the text of a page, after any redirects. With a `form`, the request is a POST."""
        data = urllib.parse.urlencode(form).encode() if form else None
        try:
            with self.opener.open(f"http://{HOST}:{self.port}{path}", data, WAIT_SECONDS) as response:
                return response.read().decode()
        except urllib.error.HTTPError as error:
            raise RequestError(f"{path}: {error.code} {error.read(300).decode()}") from error

    def form(self, path: str) -> dict[str, str]:
        """Loads a form, and returns its CSRF token, which the site keeps in the session."""
        page = self.load(path)
        token = re.search(r'name="_csrf" type="hidden" value="([^"]+)"', page)
        assert token, page
        return {"_csrf": token[1]}

    def log_in(self) -> str:
        """Returns the home page, which has the user's name and the session's number of visits."""
        return self.load("/login", {**self.form("/login"), "username": "ada", "password": "tide"})

    def session_id(self) -> str | None:
        return next(cookie.value for cookie in self.cookies if cookie.name == "SESSION")

    def redis_health(self) -> Any:
        return json.loads(self.load("/actuator/health"))["components"]["redis"]
