# The demo: what `python3 tools/run.py` deploys on three nodes of this host. An ordinary Compose file;
# `x-meshswarm: {runtime: process}` runs the commands as plain processes, so it needs no image.
#
# Change something, say `replicas`, and deploy again: only what differs is touched.
#   meshswarm deploy config/demo/compose.yml

name: demo

x-plain: &plain
  x-meshswarm: {runtime: process}
  stop_grace_period: 2s

services:
  # All replicas answer on one port: `curl http://127.0.0.1:8080`. Each listens on a free port of its
  # own, which it finds in $PORT, and gets traffic once its probe succeeds.
  web:
    <<: *plain
    command:
      - python3
      - -c
      - |
        import http.server, os, socketserver

        class Page(http.server.BaseHTTPRequestHandler):
            timeout = 10

            def do_GET(self):
                page = "web replica {MESHSWARM_SLOT} on {MESHSWARM_NODE}\n".format_map(os.environ)
                self.send_response(200)
                self.send_header("Content-Type", "text/plain")
                self.end_headers()
                self.wfile.write(page.encode())

        socketserver.ThreadingTCPServer.request_queue_size = 128
        socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Page).serve_forever()
    ports:
      - "${DEMO_PORT:-8080}:8080"
    x-meshswarm:
      runtime: process
      port_variables: {PORT: 8080}
      probes:
        startup:
          tcp: {port: 8080}
          interval: 200ms
          failure_threshold: 300
    deploy:
      replicas: 3

  # Calls `web`, whose address a plain process finds in $WEB_ADDRESS: `meshswarm logs demo_greeter -f`.
  # `GREETING=hi meshswarm deploy config/demo/compose.yml` replaces just this service.
  greeter:
    <<: *plain
    command:
      - python3
      - -uc
      - |
        import os, time, urllib.request

        while True:
            try:
                with urllib.request.urlopen("http://" + os.environ["WEB_ADDRESS"], timeout=5) as page:
                    print(os.environ["GREETING"], "to", page.read().decode().strip())
            except OSError as error:
                print("web does not answer:", error)
            time.sleep(2)
    environment:
      GREETING: ${GREETING:-hello}
    deploy:
      replicas: 2

  # Follows its load: each request costs 10 ms of processor time. Start the job below, and watch the
  # replicas grow and shrink. `meshswarm service autoscale demo_solver` shows the numbers.
  solver:
    <<: *plain
    command:
      - python3
      - -c
      - |
        import http.server, os, socketserver, time

        class Work(http.server.BaseHTTPRequestHandler):
            timeout = 10

            def do_GET(self):
                until = time.thread_time() + 0.01
                while time.thread_time() < until:
                    pass
                self.send_response_only(200)
                self.end_headers()
                self.wfile.write("solved by replica {MESHSWARM_SLOT}\n".format_map(os.environ).encode())

        socketserver.ThreadingTCPServer.request_queue_size = 128
        socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Work).serve_forever()
    ports:
      - "${DEMO_SOLVER_PORT:-8090}:8080"
    x-meshswarm:
      runtime: process
      port_variables: {PORT: 8080}
      probes:
        startup:
          tcp: {port: 8080}
          interval: 200ms
          failure_threshold: 300
      autoscale:
        min: 1
        max: 8
        target: {cpu: 80%}  # of the reservation
        scale_down_after: 20s
    deploy:
      resources:
        reservations: {cpus: "0.1"}

  # One on every node, also on those that join later.
  heartbeat:
    <<: *plain
    command: sh -c 'while :; do date; sleep 10; done'
    deploy:
      mode: global

jobs:
  # Sends 40 requests a second to `solver`, for 30 s: `meshswarm job run demo_load`.
  load:
    <<: *plain
    triggers: {manual: true}
    command:
      - python3
      - -uc
      - |
        import collections, concurrent.futures, os, time, urllib.request

        def call():
            try:
                with urllib.request.urlopen("http://" + os.environ["SOLVER_ADDRESS"], timeout=5) as page:
                    return page.read().decode().strip()
            except OSError as error:
                return f"failed: {error}"

        with concurrent.futures.ThreadPoolExecutor(32) as pool:
            calls = []
            for _ in range(40 * 30):
                calls.append(pool.submit(call))
                time.sleep(1 / 40)
        for answer, count in sorted(collections.Counter(one.result() for one in calls).items()):
            print(count, "requests", answer)
