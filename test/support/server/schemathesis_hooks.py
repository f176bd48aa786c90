"""Hooks of fuzz-api.ts for Schemathesis."""
import os

import schemathesis


@schemathesis.hook
def before_call(ctx, case, kwargs):
    """Spares the operator whose token the run uses. Schemathesis finds its name in responses."""
    for fields in (case.path_parameters, case.body):
        if isinstance(fields, dict) and fields.get("name") == "admin":
            fields["name"] = "spare"


@schemathesis.hook
def after_call(ctx, case, response):
    with open(os.environ["STATUS_FILE"], "a") as file:
        print(response.status_code, case.operation.label, file=file)
