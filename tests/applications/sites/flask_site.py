"""A shop that knows nothing of a prefix, and below /aware the same shop with ProxyFix."""

from flask import Flask, Response, redirect, request, session, url_for
from werkzeug.middleware.proxy_fix import ProxyFix


def shop(base: str) -> Flask:
    app = Flask(__name__)
    app.secret_key = "only-for-this-test"

    @app.post(f"{base}/login")
    def login() -> Response:
        session["user"] = request.form["user"]
        response = redirect(url_for("account", tab="a b", _external="absolute" in request.form))
        response.set_cookie("theme", "dark", path=url_for("account"))
        return response

    @app.get(f"{base}/account/")
    def account() -> dict[str, str | None]:
        return {"user": session.get("user"), "theme": request.cookies.get("theme"), "link": url_for("login", _external=True)}

    @app.get(f"{base}/logout")
    def logout() -> Response:
        session.clear()
        response = redirect("account/")
        response.delete_cookie("theme", path=url_for("account"))
        return response

    @app.get(f"{base}/pay")
    def pay() -> Response:
        return redirect("https://bank.example/pay?shop=1")

    return app


unaware = shop("")
aware = ProxyFix(shop("/aware"), x_prefix=1)


def application(environ: dict, start_response: object) -> object:
    return (aware if environ["PATH_INFO"].startswith("/aware") else unaware)(environ, start_response)
