// Makes all five calls of the Workload API with java-spiffe. `test/peers/spiffe-clients` compiles it.
import io.spiffe.svid.jwtsvid.JwtSvid;
import io.spiffe.svid.x509svid.X509SvidValidator;
import io.spiffe.workloadapi.DefaultWorkloadApiClient;
import java.util.Set;

public class Client {
  public static void main(String[] args) throws Exception {
    try (var client = DefaultWorkloadApiClient.newClient()) {
      var svid = client.fetchX509Context().getDefaultSvid();
      X509SvidValidator.verifyChain(svid.getChain(), client.fetchX509Bundles());
      System.out.println(svid.getSpiffeId());
      var token = client.fetchJwtSvid("vault").getToken();
      System.out.println(JwtSvid.parseAndValidate(token, client.fetchJwtBundles(), Set.of("vault")).getSpiffeId());
      System.out.println(client.validateJwtSvid(token, "vault").getSpiffeId());
    }
  }
}
