// Without arguments, an idle JVM. With HOST:PORT, prints that JVM's arguments, read by JMX.
import javax.management.ObjectName;
import javax.management.remote.JMXConnectorFactory;
import javax.management.remote.JMXServiceURL;

public class JmxPeer {
  public static void main(String[] args) throws Exception {
    if (args.length == 0) {
      System.out.println("started");
      Thread.sleep(Long.MAX_VALUE);
    }
    var url = new JMXServiceURL("service:jmx:rmi:///jndi/rmi://" + args[0] + "/jmxrmi");
    try (var connector = JMXConnectorFactory.connect(url)) {
      var runtime = new ObjectName("java.lang:type=Runtime");
      var found = connector.getMBeanServerConnection().getAttribute(runtime, "InputArguments");
      System.out.println(String.join(" ", (String[]) found));
    }
  }
}
