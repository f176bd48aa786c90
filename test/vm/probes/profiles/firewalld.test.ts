// Runs the probes with firewalld's stock zone `public`, in which the services' ports are open.
import { probe } from "#test/vm/probes/suite.ts";
import { BEHIND_FIREWALL } from "./closed-port.ts";

const setUp = `
  for port in $OPEN; do firewall-cmd -q --permanent --add-port=$port; done
  firewall-cmd -q --reload`;

probe({
  name: "firewalld",
  programs: BEHIND_FIREWALL,
  packages: ["firewalld"],
  setUp,
});
