# What Open Policy Agent decides in open-policy-agent.test.ts, written as its users write for Envoy: by method, path, query, headers, body and
# caller. `decision` is its whole answer.
package mesh.authz

request := input.attributes.request.http

default decision := {"allowed": false, "http_status": 403, "body": "no rule allows it\n"}

decision := {
	"allowed": false,
	"http_status": 401,
	"headers": {"www-authenticate": "Opa", "set-cookie": ["a=1", "b=2"]},
	"body": sprintf("%s %s needs a key\n", [request.method, request.headers[":path"]]),
} if {
	not request.headers["x-key"]
} else := {
	"allowed": true,
	"headers": {"x-user": caller, "x-team": ["first", "last"]},
	"request_headers_to_remove": ["x-key"],
	"query_parameters_to_set": {"by": "opa"},
	"query_parameters_to_remove": ["lang"],
	"response_headers_to_add": {"x-judged-by": "opa", "x-version": input.version.ext_authz},
} if {
	may_pass
} else := {
	"allowed": false,
	"http_status": 413,
	"body": "it is cut\n",
} if {
	input.truncated_body
}

# Who calls is said twice: as a principal, and in the header that the app gets.
caller := name if {
	[_, name] := split(input.attributes.source.principal, "/sa/")
	endswith(request.headers["x-forwarded-client-cert"], sprintf(";URI=%s", [input.source_principal]))
	endswith(input.attributes.destination.principal, "/sa/backend")
}

may_pass if {
	request.method == "GET"
	input.parsed_path = [_, "people"]
	input.parsed_query.lang == ["en"]
	caller == "client"
	# Absent, this would be no value, and the rule would not hold.
	object.get(input.attributes.metadataContext, "filterMetadata", {}) == {}
}

may_pass if {
	request.method == "POST"
	input.parsed_body.salary < 1000
	caller == "client"
}
