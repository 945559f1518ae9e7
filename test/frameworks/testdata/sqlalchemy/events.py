# The name of this module sorts before "orders", so without a flush SQLAlchemy inserts the event first.
from sqlalchemy import BigInteger
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Mapped, mapped_column

from orders import Base, Order, Session

{{code 4}}
