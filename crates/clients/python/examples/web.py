"""A web endpoint that enqueues. It responds with 202 only when the job is durable.

curl localhost:8080/thumbnails -d '{"photo":7}' -H 'Idempotency-Key: upload-7'
"""

import os
from collections.abc import AsyncIterator

from aiohttp import web

import laneway

client = laneway.AsyncClient(delivery_timeout=10)
thumbnails = client.message_queue("thumbnails")


async def enqueue(request: web.Request) -> web.Response:
    try:
        # With a key, a caller's retry adds no second job.
        sent = await thumbnails.send(await request.json(), dedup_id=request.headers.get("Idempotency-Key"))
    except (ValueError, laneway.InvalidRequestError) as error:
        return web.json_response({"error": str(error)}, status=400)
    except laneway.LanewayError as error:
        return web.json_response({"error": error.code}, status=503)
    return web.json_response({"job": sent.id}, status=202)


async def lifespan(app: web.Application) -> AsyncIterator[None]:
    async with client:
        await thumbnails.create()
        yield


app = web.Application()
app.cleanup_ctx.append(lifespan)
app.router.add_post("/thumbnails", enqueue)
web.run_app(app, host="127.0.0.1", port=int(os.environ.get("PORT", "8080")))
