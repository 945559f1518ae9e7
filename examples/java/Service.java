import java.sql.DriverManager;

/** Places an order and appends its event in one transaction.  java -cp 'lib/*' Service.java ORDER TOTAL */
class Service {
    public static void main(String[] args) throws Exception {
        try (var db = DriverManager.getConnection(System.getenv("JDBC_URL"))) {
            db.setAutoCommit(false); // closing rolls back an uncommitted transaction
            try (var order = db.prepareStatement("insert into orders values (?, 'created')")) {
                order.setString(1, args[0]);
                order.execute();
            }
            try (var event = db.prepareStatement("insert into outbox (aggregate_type, aggregate_id, event_type, payload) "
                    + "values ('Order', ?, 'OrderCreated', jsonb_build_object('id', ?, 'total', ?))")) {
                event.setString(1, args[0]);
                event.setString(2, args[0]);
                event.setString(3, args[1]);
                event.execute();
            }
            db.commit();
        }
    }
}
