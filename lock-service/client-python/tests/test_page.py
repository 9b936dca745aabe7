"""The examples of the handbook's page run as they are, one after the other."""

from __future__ import annotations

import asyncio
import contextlib
import io
import re
import unittest
from pathlib import Path
from typing import Any

import django
from celery import Celery
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models, transaction

from palisade.testing import TestNode

PAGE = Path(__file__).parents[3] / "docs/reference/python.md"

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()


class Page(unittest.TestCase):
    def test_its_examples_run(self) -> None:
        node = TestNode()
        self.addCleanup(node.close)

        class Report(models.Model):
            name = models.TextField()
            text = models.TextField()
            fence = models.BigIntegerField(default=0)

            class Meta:
                app_label = "shop"

        with connection.schema_editor() as editor:
            editor.create_model(Report)
        Report.objects.create(name="sales")
        Celery("shop", broker="memory://").set_default()
        done: list[Any] = []
        work = iter([True, True, False])
        names: dict[str, Any] = {
            "Report": Report,
            "transaction": transaction,
            "compute_report": lambda: "new",
            "render": done.append,
            "make_report": lambda token: None,
            "bill": lambda token: asyncio.sleep(0),
            "work": done.append,
            "delete_old_files": lambda: done.append("deleted"),
            "send_bill": done.append,
            "work_to_do": lambda: next(work),
        }
        blocks = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.S)
        printed = io.StringIO()
        for block in blocks:
            for port in (7101, 7102, 7103):
                block = block.replace(f"http://127.0.0.1:{port}", node.endpoint)
            with self.subTest(block), contextlib.redirect_stdout(printed):
                exec(block, names)
                if "clean_up" in block:
                    names["clean_up"].apply(throw=True)
                    names["bill_customer"].apply(("a customer",), throw=True)
                    self.assertEqual(done, ["deleted", "a customer"])
                    call_command(names["Command"]())
                if "update_report" in block:
                    names["update_report"].apply(throw=True)
                    self.assertEqual(Report.objects.get().text, "new")
                    with names["client"].lock("report"):
                        self.assertEqual(names["update_report"].apply().result, "another worker is at it")
                    names["compute_report"] = lambda: "old"
                    Report.objects.update(fence=2**60)
                    names["update_report"].apply(throw=True)
                    self.assertEqual(Report.objects.get().text, "new", "a later holder has been here")
        expected = r"(?s)nobody else is here; fencing token \d+\nTrue succeeded\n.*granted.*released.*superseded"
        self.assertRegex(printed.getvalue(), expected)


if __name__ == "__main__":
    unittest.main()
