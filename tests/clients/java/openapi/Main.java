import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.MessagesApi;
import org.openapitools.client.model.ChangedResponse;
import org.openapitools.client.model.Reschedule;
import org.openapitools.client.model.Time;

/** Uses a client that was generated from the OpenAPI document. Arguments: URL, token, topic, id, key. */
public final class Main {
    public static void main(String[] args) throws ApiException {
        ApiClient client = new ApiClient().setBasePath(args[0]);
        client.setBearerToken(args[1]);
        MessagesApi api = new MessagesApi(client);
        String topic = args[2];
        String id = args[3];
        String key = args[4];

        System.out.println(api.findMessage(id, null).getMessages().get(0).getState());
        print(() -> api.rescheduleMessage(id, new Reschedule().due(new Time("2h"))));
        print(() -> api.cancelMessage(id));
        print(() -> api.cancelMessages(topic, key, null, null, null, null, null, null));
        System.out.print(api.cancelList(key + "\nnobody", topic, null, null, null));
        try {
            api.cancelMessage("nobody");
        } catch (ApiException error) {
            System.out.println(error.getCode());
        }
    }

    private interface Change {
        ChangedResponse run() throws ApiException;
    }

    private static void print(Change change) throws ApiException {
        ChangedResponse response = change.run();
        for (int retry = 0; retry < 20 && !response.getComplete(); retry++) {
            response = change.run();
        }
        System.out.println(response.getMessages().get(0).getOutcome());
    }
}
