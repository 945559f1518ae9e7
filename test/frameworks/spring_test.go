package frameworks

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

var springBoot = stack{
	heading: "Spring Boot", project: "spring", probe: "command -v javac && command -v mvn",
	manifest: "pom.xml", install: `mvn -q -B -f "$MANIFEST" dependency:copy-dependencies -DoutputDirectory="$LIBRARIES"`,
	build: `javac -J-XX:TieredStopAtLevel=1 -parameters -proc:none -cp "$LIBRARIES/*" -d classes *.java`,
	serve: `java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "classes:src/main/resources:$LIBRARIES/*" shop.Shop`,
}

func TestSpringBoot4(t *testing.T) { testSpringBoot(t, springBoot) }

func TestSpringBoot3(t *testing.T) {
	s := springBoot.with(edit{"tools.jackson", "com.fasterxml.jackson"}, edit{"JacksonJsonDeserializer", "JsonDeserializer"})
	s.manifest = "pom-3.xml"
	testSpringBoot(t, s)
}

func testSpringBoot(t *testing.T, boot stack) {
	t.Run("recipe", func(t *testing.T) {
		s := newProject(t, boot).startService(t)
		s.failConsumer(t, 11)
		s.checkOrder(t)
		s.checkConsumer(t)
		fixture.Contains(t, s.app.log.String(), "Attempt 11 failed", `violates check constraint "outage"`)
		s.checkSelectIsNeeded(t)
	})

	t.Run("without the lock", func(t *testing.T) { checkLockIsNeeded(t, boot, ", LockModeType.PESSIMISTIC_WRITE") })
	t.Run("after migrate up", func(t *testing.T) {
		p := newProject(t, boot)
		p.migrateUp(t)
		p.fails(t, p.service, p.serve, "Found non-empty schema(s)")
		p.serve += " --" + p.recipe.span(t, "spring.flyway.baseline-on-migrate")
		if records := p.startService(t).Events(t, 1); string(records[0].Key) != "41" {
			t.Errorf("the earlier event is not published: %q", records[0].Key)
		}
	})
	t.Run("pitfalls of a consumer", func(t *testing.T) { testSpringKafkaPitfalls(t, boot) })
}

func testSpringKafkaPitfalls(t *testing.T, boot stack) {
	p := newProject(t, boot.with(edit{"@Bean //", "//"}))
	p.serve += " --spring.profiles.active=pitfalls"
	s := p.startService(t)
	s.failConsumer(t, 10)
	s.request(t, "paid")
	s.app.await(t, "committed paid")

	s.request(t, "shipped")
	s.app.await(t, "committed shipped")
	s.Settled(t)

	s.relay.Stop(t)
	name, value, _ := strings.Cut(p.recipe.span(t, "ROUTER_HEADERS="), "=")
	s.Setenv(name, value)
	s.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('OrderTyped', '1', 'OrderStatusChanged', '{"status": "paid"}')`)
	s.Binary(t)

	s.app.await(t, "with the header: StatusChanged[status=paid]")
	s.app.await(t, "with a default type: StatusChanged[status=paid]")
	s.app.await(t, "as a number: 3544385890265609266")
	fixture.Contains(t, p.recipe.prose, "10000042 becomes 3544385890265609266")
	fixture.Await(t, "the record without a type has failed more than ten times", func() bool {
		return strings.Count(s.app.log.String(), "Error deserializing VALUE for partition "+s.Service+".order-") > 20
	})
	if log := s.app.log.String(); strings.Contains(log, "without a type:") || !strings.Contains(log, "No type information in headers") {
		t.Error("the deserializer has not failed for the lack of a type")
	}

	// Without the page's error handler, the first event is skipped.
	s.DB.Eventually(fixture.Within(t, fixture.Limit), t, "10000042 shipped", handled)
}
