import org.flywaydb.core.Flyway;

// Runs the project's migrations with Flyway's defaults, without the time that Spring Boot needs to start.
class Migrate {
    public static void main(String[] args) {
        var env = System.getenv();
        var url = "jdbc:postgresql://%s:%s/%s".formatted(env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"));
        Flyway.configure().dataSource(url, env.get("PGUSER"), "").locations("filesystem:src/main/resources/db/migration").load().migrate();
    }
}
