"""An application without a login of its own, which shows the user that it is told."""

from flask import Flask, request

app = Flask(__name__)


@app.route("/", methods=["GET", "POST"])
@app.route("/<path:_path>", methods=["GET", "POST"])
def show(_path: str = "") -> dict[str, object]:
    # oauth2-proxy uses the first header as a reverse proxy, and the second as a login service.
    user = request.headers.get("x-forwarded-email") or request.headers.get("x-auth-request-email")
    return {"user": user, "page": request.full_path, "received": len(request.get_data())}
