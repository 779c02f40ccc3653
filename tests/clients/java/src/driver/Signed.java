package driver;

import org.apache.rocketmq.remoting.RPCHook;

/** Signs the requests of all clients of this process, if it was started with a key. */
final class Signed {
    private Signed() {
    }

    /** By name: 4.3.0 does not have it. */
    static RPCHook hook() {
        String accessKey = System.getProperty("driver.accessKey");
        if (accessKey == null) {
            return null;
        }
        try {
            Class<?> credentials = Class.forName("org.apache.rocketmq.acl.common.SessionCredentials");
            Object own = credentials.getConstructor(String.class, String.class)
                .newInstance(accessKey, System.getProperty("driver.secretKey"));
            return (RPCHook) Class.forName("org.apache.rocketmq.acl.common.AclClientRPCHook")
                .getConstructor(credentials).newInstance(own);
        } catch (ReflectiveOperationException missing) {
            throw new IllegalStateException(missing);
        }
    }
}
