"""A project that is released again and again, in a cluster with the real controllers."""

from meshswarm.cli.main import main
from meshswarm.store.lookups.stack_revisions import revisions_of
from tests.support.fake_cluster import FakeClient, cluster_of, running

PROCESS = "x-meshswarm: {runtime: process}"


class Shop:
    """A project's folder, and a cluster that runs while somebody watches."""

    def __init__(self, folder, capsys):
        self.folder, self.capsys = folder, capsys
        self.client = FakeClient(cluster_of("n1"))
        self.client.on_change = running

    def run(self, *arguments):
        self.capsys.readouterr()
        code = main(list(arguments), self.client.connect)
        self.out, self.err = self.capsys.readouterr()
        return code

    def deploy(self, version, *flags, web="serve", migrate="finish", key="one", more="", top=""):
        (self.folder / "key.txt").write_text(key)
        common = f'{PROCESS}, environment: {{VERSION: "{version}"}}'
        (self.folder / "compose.yml").write_text(f"""
services:
  migrate:
    {{{common}, command: [{migrate}],
     deploy: {{mode: replicated-job, restart_policy: {{condition: none}}}}}}
  web:
    {{{common}, command: [{web}], secrets: [key],
     depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}
  worker: {{{common}, command: [work], configs: [{{source: page, target: page}}]}}
  {more}
jobs:
  report: {{{common}, command: [finish], secrets: [key], triggers: {{manual: true}}}}
configs: {{page: {{content: "page {version}"}}}}
secrets: {{key: {{file: key.txt}}}}
{top}
""")
        return self.run("deploy", str(self.folder), "-p", "shop", "--timeout", "20", *flags)

    def rest(self, seconds=15):
        for _ in range(seconds):
            self.client.view = running(self.client.view)

    def released(self, *versions, flags=(), **parts):
        for version in versions:
            assert self.deploy(version, *flags, **parts) == 0, self.err
            self.rest(2)

    def version_of(self, name):
        return self.client.view.find_service(f"shop_{name}").spec.task.environment["VERSION"]

    @property
    def outcomes(self):
        return [row.outcome.value for row in revisions_of(self.client.view, "shop")]

    def tasks_of(self, name):
        view = self.client.view
        return {task.id for task in view.tasks_of(view.find_service(f"shop_{name}").id)}
