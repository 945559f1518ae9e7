import sys

from sqlalchemy import func, select

from orders import Session

for event_id in sys.argv[1:]:
    with Session.begin() as session:
        print("new" if {{span "session.scalar("}} else "duplicate")
