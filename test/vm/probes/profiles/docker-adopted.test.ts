// Tests that `meshctl adopt` discovers containers, both as servers behind published ports and as
// clients.
import { DOCKER } from "#test/vm/probes/docker.ts";
import { probe } from "#test/vm/probes/suite.ts";

probe({
  ...DOCKER,
  adopted: [
    "process: { container: shop }",
    "calls by container caller on a",
    "7300, protocol: HTTP",
  ],
});
