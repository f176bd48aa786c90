// Tests that `meshctl adopt` discovers containers, both as servers behind published ports and as
// clients.
import { DOCKER } from "../docker.ts";
import { probe } from "../suite.ts";

probe({
  ...DOCKER,
  adopted: [
    "process: { container: shop }",
    "calls by container caller on a",
    "7300, protocol: HTTP",
  ],
});
