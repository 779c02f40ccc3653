package driver;

import org.apache.rocketmq.remoting.RPCHook;

/** Signs the requests of all clients of this process, if it was started with a key. */
final class Signed {
    private Signed() {
    }

    static RPCHook hook() {
        return hook(System.getProperty("driver.accessKey"), System.getProperty("driver.secretKey"));
    }

    /** A command's own key takes precedence. */
    static RPCHook hook(Request request) {
        return request.has("accessKey") ? hook(request.text("accessKey"), request.text("secretKey")) : hook();
    }

    /** By name: 4.3.0 does not have it. */
    private static RPCHook hook(String accessKey, String secretKey) {
        if (accessKey == null) {
            return null;
        }
        try {
            Class<?> credentials = Class.forName("org.apache.rocketmq.acl.common.SessionCredentials");
            Object own = credentials.getConstructor(String.class, String.class)
                .newInstance(accessKey, secretKey);
            return (RPCHook) Class.forName("org.apache.rocketmq.acl.common.AclClientRPCHook")
                .getConstructor(credentials).newInstance(own);
        } catch (ReflectiveOperationException missing) {
            throw new IllegalStateException(missing);
        }
    }
}
