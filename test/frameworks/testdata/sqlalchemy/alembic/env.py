import re

from alembic import context

import events
from orders import Base, engine

{{code 3}}

with engine.connect() as connection:
    context.configure(connection=connection, target_metadata=Base.metadata, {{span "include_object="}})
    with context.begin_transaction():
        context.run_migrations()
